"""Emulates the scaling of partitions on one machine.

Needs root, the cgroup CPU controller, and:
    cargo build --release && cargo build --release -p boomfs-benches --examples

Each partition has one NameNode. The root partition gets no load.
"""

import argparse
import json
import re
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "gateway/tests"))

import table
from clusters import Processes

BOOMFS = ROOT / "target/release/boomfs"
LOAD = ROOT / "target/release/examples/partition_load"
CGROUPS = Path("/sys/fs/cgroup")
# A short period keeps a throttled NameNode from pausing for long.
PERIOD_US = 20_000
# The allocator returns freed memory after a delay.
SETTLE_SECONDS = 20


@contextmanager
def capped(pid: int, share: float) -> Iterator[None]:
    """Holds a process to a share of one core."""
    is_v2 = (CGROUPS / "cgroup.controllers").exists()
    controller = CGROUPS if is_v2 else CGROUPS / "cpu"
    lines = Path(f"/proc/{pid}/cgroup").read_text()
    [own] = re.findall(
        r"^0::/(.*)" if is_v2 else r"[:,]cpu[:,].*?/(.*)", lines, re.MULTILINE
    )
    home = controller / own
    # In version 2, a group that has processes cannot have limited children.
    group = (controller if is_v2 else home) / f"boomfs-bench-{pid}"
    group.mkdir()
    try:
        quota = int(share * PERIOD_US)
        if is_v2:
            (group / "cpu.max").write_text(f"{quota} {PERIOD_US}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        (home / "cgroup.procs").write_text(str(pid))
        group.rmdir()


class Cluster(Processes):
    """A root partition and further ones, without DataNodes."""

    def __init__(self, cleanup: ExitStack, partitions: int) -> None:
        super().__init__(cleanup)
        self.root = self.address()
        self.names = [f"p{n}" for n in range(partitions)]
        self.run(BOOMFS, "namenode", "format", "--data=root")
        self.start("root", BOOMFS, "namenode", "--data=root", f"--listen={self.root}")
        for name in self.names:
            address = self.address()
            own = [f"--data={name}", f"--listen={address}"]
            self.start(name, BOOMFS, "namenode", *own, f"--partition-of={self.root}")
            self.run(
                BOOMFS, "partition", "add", name, address, "--namenodes", self.root
            )

    def load(self, task: str, amount: int, names: list[str]) -> tuple[float, float]:
        """Commands per second, and read requests per second."""
        commands, reads = self.run(LOAD, self.root, task, str(amount), *names).split()
        return float(commands), float(reads)

    def churn(
        self, seconds: int, share: float | None, names: list[str]
    ) -> tuple[float, float]:
        with ExitStack() as caps:
            for name in self.names if share else []:
                caps.enter_context(capped(self.running[name].pid, share or 1))
            return self.load("churn", seconds, names)

    def usage(self, name: str) -> tuple[float, int, int, int]:
        """A NameNode's CPU seconds, and its bytes in tables, resident and written."""
        query = '? n(Bytes: sum<B>) :- sys_memory(R, Bytes: B), R != "accepted";'
        find = [f"--namenodes={self.root}", f"--partition=/{name}"]
        tables = json.loads(self.run(BOOMFS, "query", *find, "--json", query))["Bytes"]
        io = Path(f"/proc/{self.running[name].pid}/io").read_text()
        [written] = re.findall(r"wchar: (\d+)", io)
        return self.cpu_seconds(name), tables, self.memory(name), int(written)


def throughput(seconds: int, rounds: int, share: float) -> None:
    with ExitStack() as cleanup:
        one, two, four = (Cluster(cleanup, n) for n in (1, 2, 4))
        cases = [
            ("1 partition, capped", one, share, one.names),
            ("2 partitions, capped", two, share, two.names),
            ("4 partitions, capped", four, share, four.names),
            ("4 partitions, capped, load in one", four, share, four.names[:1]),
            ("1 partition, not capped", one, None, one.names),
            ("4 partitions, not capped", four, None, four.names),
        ]
        results = [
            [cluster.churn(seconds, cap, names) for _, cluster, cap, names in cases]
            for _ in range(rounds)
        ]
    table.head("Cluster", "Commands/s", "Ratio", "Root reads/s")
    first = statistics.median(result[0][0] for result in results)
    for (label, *_), runs in zip(cases, zip(*results, strict=True), strict=True):
        rates = [rate for rate, _ in runs]
        median, reads = statistics.median(rates), max(reads for _, reads in runs)
        rate = f"{median:,.0f} ({min(rates):,.0f}-{max(rates):,.0f})"
        table.row(label, rate, median / first, reads)


def fixed_load(files: int) -> None:
    table.head("Partitions", "CPU s", "Tables, MiB", "Resident", "Written")

    for partitions in (1, 2, 4, 8):
        with ExitStack() as cleanup:
            cluster = Cluster(cleanup, partitions)
            before = [cluster.usage(name) for name in cluster.names]
            cluster.load("fill", files // partitions, cluster.names)
            time.sleep(SETTLE_SECONDS)
            after = [cluster.usage(name) for name in cluster.names]
        cpu, *sizes = (
            max(new[n] - old[n] for old, new in zip(before, after, strict=True))
            for n in range(4)
        )
        table.row(partitions, cpu, *(size / 2**20 for size in sizes))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--share", type=float, default=0.2, help="of a core, per partition"
    )
    parser.add_argument("--files", type=int, default=1_024_000)
    args = parser.parse_args()
    throughput(args.seconds, args.rounds, args.share)
    fixed_load(args.files)


if __name__ == "__main__":
    main()
