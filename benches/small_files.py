"""Measures a cluster that holds many small files: memory, disk, restarts and upkeep.

    cargo build --release
    python3 benches/small_files.py 100000 target/release/boomfs [OTHER_BINARY...]

Each binary in turn gets one NameNode, three DataNodes and a mount. Further DataNodes
join for the repair, the drain and the balancer. Needs root, to mount and to drop the page cache.
"""

import argparse
import json
import os
import random
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "gateway/tests"))

import table
from clusters import Boomfs

PER_DIRECTORY = 1000
DATANODES = ["dn0", "dn1", "dn2"]
# Longer than the delay of the last journal checkpoint.
SETTLE_SECONDS = 15
MIN_SAMPLE_SECONDS = 5
TRASH_SECONDS = 600
DEADLINE_SECONDS = 3600


def wait_until(condition: Callable[[], object], interval: float) -> float:
    """Returns the seconds that it took."""
    start = time.monotonic()
    while not condition():
        if time.monotonic() - start > DEADLINE_SECONDS:
            raise TimeoutError
        time.sleep(interval)
    return time.monotonic() - start


class Cluster(Boomfs):
    """A cluster, its mount and the numbers of its files."""

    def __init__(self, cleanup: ExitStack, binary: Path, size: int = 1000) -> None:
        super().__init__(cleanup, 1, 0, "--plaintext-data", binary=binary)
        self.root = self.directory / "mnt"
        self.commands["mount"] = [binary, "mount", self.root, self.find]
        self.commands["mount"].append("--plaintext-data")
        self.mount()
        self.size = size
        self.files: list[int] = []
        self.empty = {name: self.memory(name) for name in ["nn0", *DATANODES]}

    def path(self, number: int) -> Path:
        return self.root / f"d{number // PER_DIRECTORY}/f{number}"

    def contents(self, number: int) -> bytes:
        return random.Random(number).randbytes(self.size)

    def command(self, *words: str) -> str:
        return self.run(self.binary, *words, self.find)

    def unmount(self) -> None:
        self.run("umount", self.root)
        self.running["mount"].wait()

    def number(self, query: str) -> int:
        """The sum of a query's column N."""
        rows = self.command("query", "--json", query)
        return sum(json.loads(row)["N"] for row in rows.splitlines())

    def status(self) -> dict[str, Any]:
        status: dict[str, Any] = json.loads(self.command("status", "--json"))
        return status

    def under_replicated(self) -> int:
        return int(self.status()["under_replicated"])

    def replicas(self) -> dict[int, int]:
        """The number of replicas on each live DataNode."""
        nodes = self.status()["datanodes"]
        return {node["node"]: node["blocks"] for node in nodes if node["live"]}

    def add_datanode(self, name: str) -> None:
        own = [f"--data={name}", f"--listen={self.address()}", "--plaintext-data"]
        self.start(name, self.binary, "datanode", self.find, *own)

    def write(self, files: int) -> None:
        rates = []
        for part in range(4):
            numbers = range(part * files // 4, (part + 1) * files // 4)
            start = time.perf_counter()
            for number in numbers:
                if number % PER_DIRECTORY == 0:
                    self.path(number).parent.mkdir()
                self.path(number).write_bytes(self.contents(number))
            descriptor = os.open(self.root, os.O_RDONLY)
            os.fsync(descriptor)
            os.close(descriptor)
            rates.append(f"{len(numbers) / (time.perf_counter() - start):.0f}")
            self.files += numbers
        table.row("files written per second, by quarter", ", ".join(rates))

    def verify(self) -> None:
        for number in random.sample(self.files, min(len(self.files), 1000)):
            if self.path(number).read_bytes() != self.contents(number):
                raise RuntimeError(f"{self.path(number)} has the wrong contents")

    def show_memory(self, when: str) -> None:
        def per_file(name: str) -> float:
            return (self.memory(name) - self.empty[name]) / len(self.files)

        table.row(f"NameNode bytes per file, {when}", f"{per_file('nn0'):.0f}")
        most = max(map(per_file, DATANODES))
        table.row(f"DataNode bytes per replica, {when}", f"{most:.0f}")

    def show_disk(self, when: str) -> None:
        used = int(self.run("du", "-s", "--block-size=1", "dn0").split()[0])
        table.row(
            f"DataNode disk use / data, {when}",
            f"{used / self.size / len(self.files):.2f}",
        )

    def restart(
        self, how: str, stop: Callable[[subprocess.Popen[bytes]], None]
    ) -> None:
        """Starts all servers at once with a cold page cache, until all replicas are known."""
        self.unmount()
        servers = [*DATANODES, "nn0"]
        for name in servers:
            stop(self.running[name])
            self.running[name].wait()
        os.sync()
        Path("/proc/sys/vm/drop_caches").write_text("3")
        start = time.perf_counter()
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.start, servers))
        wait_until(lambda: self.under_replicated() == 0, 0.1)
        table.row(f"seconds to start after {how}", f"{time.perf_counter() - start:.1f}")
        self.mount()
        self.verify()

    @contextmanager
    def other_client(self, during: str) -> Iterator[None]:
        """Measures the latency of a client that changes a file's mode every 10 ms."""
        probe, stop = self.root / "probe", threading.Event()
        probe.touch()
        times: list[float] = []

        def change() -> None:
            while not stop.wait(0.01):
                start = time.perf_counter()
                probe.chmod(0o600 + len(times) % 2 * 0o40)
                times.append(1000 * (time.perf_counter() - start))

        with ThreadPoolExecutor() as pool:
            changing = pool.submit(change)
            try:
                yield
            finally:
                stop.set()
            changing.result()
        times.sort()
        figures = f"{times[len(times) * 99 // 100]:.0f}, {times[-1]:.0f}"
        table.row(f"chmod during {during}, ms: p99, max", figures)

    def work(self, name: str, left: Callable[[], int], limit_seconds: float) -> bool:
        """Measures background work until nothing is left. Returns whether it finished."""
        before, start = left(), time.perf_counter()

        def is_over() -> bool:
            return not left() or time.perf_counter() - start > limit_seconds

        with self.other_client(name):
            seconds = wait_until(is_over, 0.5)
        after = left()
        table.row(f"replicas per second in {name}", f"{(before - after) / seconds:.0f}")
        return after == 0

    def check(self) -> None:
        for words in (["fsck"], ["backup", "--force", "backup"]):
            runs, start = 0, time.perf_counter()
            with self.other_client(words[0]):
                while time.perf_counter() - start < MIN_SAMPLE_SECONDS:
                    self.command(*words)
                    runs += 1
            seconds = (time.perf_counter() - start) / runs
            table.row(f"seconds for {words[0]}", f"{seconds:.1f}")

    def repair(self, limit_seconds: float) -> bool:
        """Counts from the kill of a DataNode, less the 10 s until it is declared dead."""
        self.add_datanode("dn3")
        self.kill("dn1")
        wait_until(self.under_replicated, 0.1)
        new = max(self.replicas())
        return self.work(
            "repair", lambda: len(self.files) - self.replicas()[new], limit_seconds
        )

    def drain(self, limit_seconds: float) -> bool:
        self.add_datanode("dn4")
        node = sorted(self.replicas())[-2]
        self.command("datanode", "drain", "--background", str(node))
        if self.work("drain", lambda: self.replicas()[node], limit_seconds):
            return True
        self.command("datanode", "resume", str(node))
        return False

    def balance(self, limit_seconds: float) -> None:
        """Ends when an empty DataNode has a quarter of the blocks."""
        self.add_datanode("dn5")
        new, goal = max(self.replicas()), len(self.files) // 4
        self.command("balance", "--background")
        self.work(
            "balancing", lambda: max(goal - self.replicas()[new], 0), limit_seconds
        )
        self.command("balance", "--stop")

    def remove_all(self) -> None:
        directories = [f"/{path.name}" for path in self.root.glob("d*")]
        remove = ["rm", "-r", "--background", *directories]
        start = time.perf_counter()
        with self.other_client("tree removal"):
            self.run(self.binary, "fs", self.find, *remove)
            wait_until(lambda: self.status()["blocks"] == 0, 0.5)
        seconds = time.perf_counter() - start
        table.row("files removed per second", f"{len(self.files) / seconds:.0f}")

    def delete_most(self) -> None:
        random.shuffle(self.files)
        kept = len(self.files) // 10
        for number in sorted(self.files[kept:]):
            self.path(number).unlink()
        del self.files[kept:]
        stored = "? r(Node, N) :- unknown_replicas(Node, N);"
        wait_until(lambda: self.number(stored) == 0, 5)
        time.sleep(TRASH_SECONDS + SETTLE_SECONDS)
        self.show_disk("after deleting 90%")
        self.verify()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", type=int)
    parser.add_argument("binaries", type=Path, nargs="+")
    parser.add_argument("--size", type=int, default=1000, help="bytes per file")
    parser.add_argument("--repair-seconds", type=float, default=300, help="at most")
    parser.add_argument("--delete", action="store_true", help="takes over 10 minutes")
    args = parser.parse_args()
    for binary in args.binaries:
        table.head(f"{args.files:,} files of {args.size:,} bytes", binary.name)
        with ExitStack() as cleanup:
            cluster = Cluster(cleanup, binary.resolve(), args.size)
            cluster.write(args.files)
            time.sleep(SETTLE_SECONDS)
            cluster.show_memory("as written")
            cluster.show_disk("as written")
            cluster.restart("kill -9", subprocess.Popen.kill)
            cluster.restart("a clean stop", subprocess.Popen.terminate)
            time.sleep(SETTLE_SECONDS)
            cluster.show_memory("after a restart")
            cluster.check()
            limit = args.repair_seconds
            if cluster.repair(limit) and cluster.drain(limit):
                cluster.balance(limit)
            cluster.verify()
            if args.delete:
                cluster.delete_most()
            cluster.remove_all()


if __name__ == "__main__":
    main()
