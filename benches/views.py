"""Measures materialized views on four partitions, beside the same queries on the NameNodes.

    cargo build --release && cargo build --release -p boomfs-benches --examples
    python3 benches/views.py 1000000

Each partition has one NameNode. Every file has 1,000 bytes and three replicas. Needs root, to mount.
"""

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "gateway/tests"))

import table
from clusters import Boomfs, wait_for

VIEWS = sorted(path.stem for path in (ROOT / "namenode/observer/views").iterdir())
TOPS = ["p0", "p1", "p2", "p3"]
NAMENODES = ["nn0", *TOPS[1:]]
PER_DIRECTORY = 1000
FILES_PER_SECOND = 1000
SAMPLES = 200
# The allocator returns freed memory after a delay.
SETTLE_SECONDS = 15


def seconds(work: Callable[[], object]) -> float:
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


class Cluster(Boomfs):
    """p0 is in the root partition, and the other top directories have their own."""

    def __init__(self, cleanup: ExitStack, release: Path, files: int) -> None:
        super().__init__(cleanup, 1, 0, "--plaintext-data", binary=release / "boomfs")
        self.load, self.files = release / "examples/partition_load", files
        for name in TOPS[1:]:
            address = self.address()
            own = [f"--data={name}", f"--listen={address}"]
            root = f"--partition-of={self.namenodes[0]}"
            self.start(name, self.binary, "namenode", *own, root)
            self.command("partition", "add", name, address)
        self.root = self.mount()

    def command(self, *words: str) -> str:
        return self.run(self.binary, *words, self.find)

    def path(self, number: int) -> Path:
        directory = number // PER_DIRECTORY
        return (
            self.root
            / f"{TOPS[directory % 4]}/g{directory // 100}/d{directory}/f{number}"
        )

    def fill(self) -> None:
        """Every hundredth file is a year old. The NameNodes are then restarted."""
        year_ago = time.time() - 365 * 86400
        for number in range(self.files):
            if number % PER_DIRECTORY == 0:
                self.path(number).parent.mkdir(parents=True)
            self.path(number).write_bytes(random.randbytes(1000))
        for number in range(0, self.files, 100):
            os.utime(self.path(number), (year_ago, year_ago))
        self.command("query", "? usage(_);")
        for name in NAMENODES:
            self.running[name].terminate()
            self.running[name].wait()
            self.start(name)
        wait_for("reports", lambda: not self.rows("? under_replicated(_);"))

    def rows(self, query: str) -> list[str]:
        return sorted(self.command("query", "--json", query).splitlines())

    def observer(self, name: str) -> None:
        self.start(name, self.binary, "observer", self.find)

    def await_views(self) -> None:
        for view in VIEWS:
            self.rows(f"? {view}(_);")

    def compare(self) -> list[list[object]]:
        """Checks each view against a query on the NameNodes, and times both."""
        results: list[list[object]] = []
        self.await_views()
        listed = self.command("view", "list", "--json").splitlines()
        for view, status in zip(VIEWS, map(json.loads, listed), strict=True):
            queries = [f"? {view}(_);", self.command("view", "show", view)]
            found, fresh = map(self.rows, queries)
            if found != fresh:
                raise RuntimeError(f"{view} differs: {set(found) ^ set(fresh)}")
            ms = (seconds(partial(self.rows, query)) * 1e3 for query in queries)
            results.append([view, len(found), *ms, status["bytes"] / 2**20])
        return results

    def show_memory(self, names: list[str]) -> None:
        time.sleep(SETTLE_SECONDS)
        states = self.rows("? r(Id, Bytes) :- observer(Id, Bytes: Bytes);")
        for name, state in zip(names, states, strict=True):
            sizes = [
                json.loads(state)["Bytes"],
                self.memory(name),
                self.memory(name, "VmHWM"),
            ]
            table.row(
                f"{name}: MiB of state, resident and at the peak",
                ", ".join(f"{size >> 20}" for size in sizes),
            )

    def write_steadily(self, goes_on: Callable[[int], bool]) -> int:
        """Writes and removes files with contents at a fixed rate. Returns their number."""
        start, number = time.perf_counter(), 0
        while goes_on(number):
            directory = self.root / TOPS[number % 4] / f"steady{start}"
            if number < 4:
                directory.mkdir()
            (directory / str(number)).write_bytes(bytes(1000))
            if number >= 400:
                (directory / str(number - 400)).unlink()
            number += 1
            time.sleep(max(0, start + number / FILES_PER_SECOND - time.perf_counter()))
        return number

    @contextmanager
    def busy(self) -> Iterator[None]:
        done = threading.Event()
        writer = threading.Thread(
            target=self.write_steadily, args=[lambda _: not done.is_set()]
        )
        writer.start()
        try:
            yield
        finally:
            done.set()
            writer.join()

    def latency(self, when: str) -> None:
        """From the start of a truncate(2) to the client's line for the new total of a top directory."""
        query = (
            "? r(P, Bytes) :- usage_per_directory(P, Bytes: Bytes), glob(P, '/p?/g0');"
        )
        command: list[str | Path] = [self.binary, "query", "--watch", self.find, query]
        with subprocess.Popen(
            command, env=self.environment, cwd=self.directory, stdout=subprocess.PIPE
        ) as watch:
            lines = (line for line in watch.stdout or [] if line.startswith(b"+"))
            for _ in TOPS:
                next(lines)
            delays = []
            for number in random.sample(
                range(min(self.files, 100 * PER_DIRECTORY)), SAMPLES
            ):
                time.sleep(random.uniform(0, 0.05))
                size, start = self.path(number).stat().st_size, time.perf_counter()
                os.truncate(self.path(number), size + 1)
                next(lines)
                delays.append((time.perf_counter() - start) * 1e3)
            watch.terminate()
        median, p99 = statistics.median(delays), statistics.quantiles(delays, n=100)[-1]
        table.row(
            f"change to subscriber, {when}: median, p99",
            f"{median:.0f} ms, {p99:.0f} ms",
        )

    def leader_cost(self, work: Callable[[], float]) -> float:
        """The NameNodes' CPU time for each unit of work, in microseconds."""

        def cpu_ns() -> int:
            tasks = (Path(f"/proc/{self.running[name].pid}/task") for name in NAMENODES)
            files = (file for task in tasks for file in task.glob("*/schedstat"))
            return sum(int(file.read_text().split()[0]) for file in files)

        before = cpu_ns()
        units = work()
        return (cpu_ns() - before) / units / 1e3

    def compare_costs(self, rounds: int, duration: int) -> None:
        def steady() -> float:
            return self.write_steadily(lambda n: n < duration * FILES_PER_SECOND)

        def churn() -> float:
            output = self.run(
                self.load, self.namenodes[0], "churn", str(duration), *TOPS
            )
            return float(output.split()[0]) * duration

        loads = {"file at a fixed rate": steady, "command at full speed": churn}
        costs: dict[tuple[str, bool], list[float]] = {}
        for has_views in [True, False] * rounds:
            if not has_views:
                self.kill("observer1")
            elif self.running["observer1"].poll() is not None:
                self.observer("observer1")
                self.await_views()
            for name, work in loads.items():
                costs.setdefault((name, has_views), []).append(self.leader_cost(work))
        for name in loads:
            runs = [costs[name, has_views] for has_views in (False, True)]
            without, with_views = map(statistics.median, runs)
            ranges = " and ".join(f"{min(run):.1f} to {max(run):.1f}" for run in runs)
            value = f"{without:.1f}, {with_views:.1f} ({with_views / without - 1:+.1%}; {ranges})"
            table.row(f"NameNode us per {name}: without, with views", value)
        self.observer("observer1")


def measure(cluster: Cluster, rounds: int, duration: int) -> None:
    for view in VIEWS:
        cluster.command("view", "create", view)
    cluster.observer("observer1")
    table.head("Measurement", "Result")
    table.row("one observer loads all views", f"{seconds(cluster.await_views):.1f} s")
    cluster.show_memory(["observer1"])
    views = cluster.compare()
    cluster.latency("idle")
    with cluster.busy():
        cluster.latency("busy")
    cluster.compare_costs(rounds, duration)

    cluster.kill("observer1")
    for name in ["observer1", "observer2"]:
        cluster.observer(name)
    table.row("two observers load all views", f"{seconds(cluster.await_views):.1f} s")
    cluster.show_memory(["observer1", "observer2"])
    with cluster.busy():
        cluster.latency("busy, two observers")
        cluster.kill("p1")
        cluster.start("p1")
        table.row(
            "views are current after a NameNode's restart",
            f"{seconds(cluster.await_views):.1f} s",
        )
        cluster.kill("observer1")
        table.row(
            "views are current after an observer's death",
            f"{seconds(cluster.await_views):.1f} s",
        )
    time.sleep(SETTLE_SECONDS)
    cluster.compare()
    table.head("View", "Rows", "Read, ms", "On the NameNodes, ms", "MiB")
    for cells in views:
        table.row(*cells)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", type=int)
    parser.add_argument("--release", type=Path, default=ROOT / "target/release")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=10, help="of each load")
    args = parser.parse_args()
    with ExitStack() as cleanup:
        cluster = Cluster(cleanup, args.release.resolve(), args.files)
        cluster.fill()
        measure(cluster, args.rounds, args.seconds)


if __name__ == "__main__":
    main()
