"""Measures a NameNode's memory, restart time and catch-up time with many files.

Needs:

    cargo build --release && cargo build --release -p boomfs-benches --examples

Each binary gets its own cluster with one NameNode. Their restarts alternate.
"""

import argparse
import os
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "gateway/tests"))

import table
from clusters import Processes

POPULATE = ROOT / "target/release/examples/populate"
PER_DIRECTORY = 1000
# The allocator returns freed memory after a delay.
SETTLE_SECONDS = 12


class Cluster(Processes):
    """One NameNode of a binary. It is new, or a copy of a stopped cluster."""

    command_seconds = 3600

    def __init__(
        self, cleanup: ExitStack, binary: Path, original: Path | None = None
    ) -> None:
        super().__init__(cleanup)
        self.binary = binary
        self.namenode = self.address()
        self.find = f"--namenodes={self.namenode}"
        if original:
            self.run("cp", "--archive", f"{original}/.", ".")
        else:
            self.run(binary, "namenode", "format", "--data=nn")
        self.start("nn", binary, "namenode", "--data=nn", f"--listen={self.namenode}")
        time.sleep(SETTLE_SECONDS)
        self.empty = self.memory("nn")

    def growth(self) -> int:
        """Memory beyond that of an empty NameNode."""
        time.sleep(SETTLE_SECONDS)
        return self.memory("nn") - self.empty

    def create_empty(self, files: int) -> None:
        self.run(POPULATE, self.namenode, "empty", str(files))

    def start_datanodes(self) -> None:
        for n in range(3):
            own = [f"--data=dn{n}", f"--listen={self.address()}"]
            self.start(f"dn{n}", self.binary, "datanode", self.find, *own)

    def create_with_blocks(self, files: int) -> None:
        self.start_datanodes()
        mount = self.directory / "mnt"
        mount.mkdir()
        self.start("mount", self.binary, "mount", mount, self.find)

        def fill(number: int) -> None:
            directory = mount / f"d{number}"
            directory.mkdir()
            for n in range(PER_DIRECTORY):
                (directory / f"file-{n:05}.dat").write_bytes(b"x")
            descriptor = os.open(directory, os.O_RDONLY)
            os.fsync(descriptor)
            os.close(descriptor)

        try:
            with ThreadPoolExecutor(4) as pool:
                list(pool.map(fill, range(files // PER_DIRECTORY)))
        finally:
            self.run("umount", mount)

    def restart(self) -> float:
        """The seconds from a start after SIGKILL to the first answer."""
        self.kill("nn")
        start = time.perf_counter()
        self.start("nn")
        self.run(self.binary, "query", self.find, "? usage(Inodes, _);")
        return time.perf_counter() - start

    def churn(self) -> int:
        """Creates and deletes files for five seconds. Returns the commands per second."""
        return int(self.run(POPULATE, self.namenode, "churn", "5"))

    def restart_after_load(self) -> float:
        self.churn()
        return self.restart()

    def block_reports(self) -> str:
        """The seconds, and those of CPU time, from a restart to the last block report."""
        self.kill("nn")
        start = time.perf_counter()
        self.start("nn")
        self.until_live(3)
        return f"{time.perf_counter() - start:.1f}, {self.cpu_seconds('nn'):.1f}"

    def idle_percent(self) -> str:
        """The percentage of a core that the NameNode uses without clients."""
        before = self.cpu_seconds("nn")
        time.sleep(SETTLE_SECONDS)
        return f"{100 * (self.cpu_seconds('nn') - before) / SETTLE_SECONDS:.0f}"

    def until_live(self, datanodes: int) -> str:
        """The CPU seconds and longest query until this many DataNodes have reported."""
        query = "? n(N, Done) :- up(N), node(N, Reported: Done);"
        before, longest = self.cpu_seconds("nn"), 0.0
        deadline = time.perf_counter() + self.command_seconds
        while (start := time.perf_counter()) < deadline:
            rows = self.run(self.binary, "query", self.find, "--json", query)
            longest = max(longest, time.perf_counter() - start)
            if rows.count("\n") == datanodes and "false" not in rows:
                return f"{self.cpu_seconds('nn') - before:.1f}, {longest:.1f}"
            time.sleep(1)
        raise TimeoutError(f"{datanodes} DataNodes did not report")

    def restart_datanode(self) -> str:
        self.kill("dn0")
        self.start("dn0")
        return self.until_live(3)

    def lose_datanode(self) -> str:
        self.kill("dn0")
        return self.until_live(2)

    def checkpoint_under_load(self) -> list[int]:
        """The commands per second in each five seconds until a checkpoint is complete."""
        folder = self.directory / "nn/checkpoints"
        before, rates = set(folder.glob("*.ckpt")), []
        while set(folder.glob("*.ckpt")) <= before:
            rates.append(self.churn())
        return rates

    def add_follower(self) -> float:
        """The seconds until a new NameNode has the state and votes."""
        address, start = self.address(), time.perf_counter()
        own = ["--data=follower", f"--listen={address}", f"--join={self.namenode}"]
        self.start("follower", self.binary, "namenode", *own)
        self.run(self.binary, "namenode", "add", address, self.find)
        return time.perf_counter() - start


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", type=int)
    parser.add_argument("binaries", type=Path, nargs="+")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--blocks", action="store_true", help="write one byte to each file; needs FUSE"
    )
    args = parser.parse_args()
    with ExitStack() as cleanup:
        clusters = [Cluster(cleanup, binary.resolve()) for binary in args.binaries]

        def show(label: str, values: list[object]) -> None:
            table.row(label, *values)

        def show_restarts(label: str, restart: Callable[[Cluster], float]) -> None:
            rounds = [[restart(c) for c in clusters] for _ in range(args.rounds)]
            medians = map(statistics.median, zip(*rounds, strict=True))
            show(label, [f"{seconds:.2f}" for seconds in medians])

        for cluster in clusters:
            create = cluster.create_with_blocks if args.blocks else cluster.create_empty
            create(args.files)
        table.head(f"{args.files:,} files", *(binary.name for binary in args.binaries))
        show("bytes per file, as created", [c.growth() // args.files for c in clusters])
        show_restarts("restart when idle, seconds", Cluster.restart)
        if args.blocks:
            show(
                "block reports, seconds and CPU", [c.block_reports() for c in clusters]
            )
        show("bytes per file, restarted", [c.growth() // args.files for c in clusters])
        peaks = [c.memory("nn", "VmHWM") - c.empty for c in clusters]
        show("peak bytes per file", [peak // args.files for peak in peaks])
        show("idle, percent of a core", [c.idle_percent() for c in clusters])
        if args.blocks:
            costs = "CPU and longest query"
            show(f"new report, {costs}", [c.restart_datanode() for c in clusters])
            show(f"dead DataNode, {costs}", [c.lose_datanode() for c in clusters])
            show("idle after that", [c.idle_percent() for c in clusters])
        rates = [c.checkpoint_under_load() for c in clusters]
        show("commands/s until a checkpoint", [f"{min(r)} to {max(r)}" for r in rates])
        show_restarts("restart after load, seconds", Cluster.restart_after_load)
        seconds = [c.add_follower() for c in clusters]
        show("new follower, seconds", [f"{s:.1f}" for s in seconds])


if __name__ == "__main__":
    main()
