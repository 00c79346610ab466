"""Measures snapshots of many files with contents, beside those of 10,000 files.

Needs FUSE, and:

    cargo build --release && cargo build --release -p boomfs-benches --examples

A cluster has one NameNode and three DataNodes, which restart before measuring. The large
one runs twice, so that a copy with snapshots can take turns with one that has none.
"""

import argparse
import os
import random
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import table
from scale import PER_DIRECTORY, POPULATE, ROOT, Cluster

SNAPSHOTS = 100
# The directories whose files one turn changes with 64 commands in flight.
TURN = 20
CHANGES = {
    "create": "create",
    "first chmod": "chmod",
    "second chmod": "chmod",
    "rename": "rename",
    "delete": "delete",
}
CALLS: dict[str, Callable[[Path], object]] = {
    "mount: first chmod": lambda path: path.chmod(0o640),
    "mount: rename": lambda path: path.rename(path.with_suffix(".new")),
    "mount: delete": lambda path: path.with_suffix(".new").unlink(),
}
MIB = 1 << 20


def milliseconds(action: Callable[[], object]) -> float:
    start = time.perf_counter()
    action()
    return 1000 * (time.perf_counter() - start)


def populate(cleanup: ExitStack, binary: Path, files: int) -> Path:
    """The data of a stopped cluster, with files of one byte in /d0, /d1 and so on."""
    cluster = Cluster(cleanup, binary)
    cluster.create_with_blocks(files)
    for name in cluster.running:
        cluster.kill(name)
    return cluster.directory


class Tree(Cluster):
    """A running and mounted copy of a populated cluster."""

    def __init__(self, cleanup: ExitStack, binary: Path, original: Path) -> None:
        super().__init__(cleanup, binary, original)
        self.start_datanodes()
        self.until_live(3)
        self.start("mount", binary, "mount", self.directory / "mnt", self.find)
        cleanup.callback(self.run, "umount", "mnt")

    def snapshot(self, *arguments: str) -> str:
        return self.run(self.binary, "snapshot", *arguments, self.find)

    def delete(self, *names: str) -> None:
        """Deletes snapshots, and waits until their versions are gone."""
        self.snapshot("delete", "/", *names)
        while self.run(
            self.binary, "query", self.find, "--json", "? deleted_snapshot(I);"
        ):
            time.sleep(0.05)

    def settle(self) -> None:
        """Waits for background work, such as freeing files or writing a checkpoint."""
        while True:
            before = self.cpu_seconds("nn")
            time.sleep(0.2)
            if self.cpu_seconds("nn") - before < 0.04:
                return

    def change(self, task: str, first: int, count: int) -> int:
        """Changes each file of some directories. Returns the commands per second."""
        return int(self.run(POPULATE, self.namenode, task, f"{first}-{first + count}"))

    def create_time(self) -> float:
        self.settle()
        elapsed = milliseconds(partial(self.snapshot, "create", "/", "timed"))
        self.delete("timed")
        return elapsed

    def diff_time(self, changes: int, rounds: int) -> float:
        self.snapshot("create", "/", "before")
        if changes < PER_DIRECTORY:
            names = [f"/d0/file-{n:05}.dat" for n in range(changes)]
            self.run(self.binary, "fs", self.find, "chmod", "444", *names)
        else:
            self.change("chmod", 0, changes // PER_DIRECTORY)
        self.settle()
        diff = partial(self.snapshot, "diff", "/", "before")
        if (found := diff().count("\n")) != changes:
            raise RuntimeError(f"the diff has {found} of {changes} changes")
        elapsed = statistics.median(milliseconds(diff) for _ in range(rounds))
        self.delete("before")
        return elapsed

    def restore_time(self) -> float:
        """Undoes ten changes, one of which has renamed a directory."""
        self.snapshot("create", "/", "before")
        top = self.directory / "mnt"
        for number in range(3):
            (top / f"d1/file-{number:05}.dat").write_bytes(b"changed")
            (top / f"d2/file-{number:05}.dat").unlink()
            (top / f"d3/new-{time.time_ns()}").touch()
        (top / "d4").rename(top / "moved")
        self.settle()
        start = time.perf_counter()
        said = self.snapshot("restore", "/", "before")
        elapsed = 1000 * (time.perf_counter() - start)
        if not said.endswith("changed: 10\n"):
            raise RuntimeError(said)
        self.delete("before")
        return elapsed

    def stored_kib(self) -> int:
        """The size of all replica files. Hard links count once."""
        usage = self.run("du", "-sck", *self.directory.glob("*/blocks"))
        return int(usage.split()[-2])

    def call_rate(self, call: Callable[[Path], object], first: int) -> float:
        """Changes the files of the directory after a turn's, through the mount."""
        directory = self.directory / f"mnt/d{first + TURN}"
        paths = [directory / f"file-{n:05}.dat" for n in range(PER_DIRECTORY)]
        start = time.perf_counter()
        for path in paths:
            call(path)
        return len(paths) / (time.perf_counter() - start)

    def write_times(self, size: int) -> tuple[float, float, float]:
        """Two synced writes of 4 KiB after a snapshot, and their KiB per replica."""
        empty, path = self.stored_kib(), self.directory / "mnt/file"
        path.write_bytes(os.urandom(size))
        self.snapshot("create", "/", "written")

        def write() -> None:
            with path.open("r+b", buffering=0) as file:
                file.write(os.urandom(4096))
                os.fsync(file.fileno())

        before = self.stored_kib()
        times = milliseconds(write), milliseconds(write)
        added = (self.stored_kib() - before) / 3
        os.truncate(path, 0)
        self.delete("written")
        # A deletion must not fall into the next round.
        while self.stored_kib() > empty + 1024:
            time.sleep(0.5)
        return *times, added


def show_times(trees: list[Tree], sizes: list[int], rounds: int) -> None:
    table.head("Milliseconds", *(f"{files:,} files" for files in sizes))
    timed = {"create": Tree.create_time, "restore, 10 changes": Tree.restore_time}
    for label, measure in timed.items():
        times = [[measure(tree) for tree in trees] for _ in range(rounds)]
        medians = map(statistics.median, zip(*times, strict=True))
        table.row(f"snapshot {label}", *(f"{elapsed:.0f}" for elapsed in medians))
    for changes in (10, 1000, 10_000, 100_000):
        row = (
            f"{tree.diff_time(changes, 3):.0f}" if changes <= files else ""
            for tree, files in zip(trees, sizes, strict=True)
        )
        table.row(f"snapshot diff, {changes} changes", *row)


def show_writes(tree: Tree, rounds: int) -> None:
    table.head("Synced write of 4 KiB, ms", "First", "Second", "KiB added")
    for size in (MIB // 16, 4 * MIB, 64 * MIB):
        writes = [tree.write_times(size) for _ in range(rounds)]
        medians = map(statistics.median, zip(*writes, strict=True))
        table.row(f"block of {size // 1024} KiB", *(f"{ms:.1f}" for ms in medians))


def show_rates(plain: Tree, taken: Tree, directories: int, rounds: int) -> None:
    """Both trees get the same changes. Each snapshot holds those of one directory."""
    turns = [number * directories // rounds for number in range(rounds)]
    used = {first + number for first in turns for number in range(TURN + 1)}
    others = sorted(set(range(directories)) - used)
    for number, directory in enumerate(random.Random(0).sample(others, SNAPSHOTS)):
        taken.snapshot("create", "/", f"s{number}")
        for tree in (plain, taken):
            tree.change("rename" if number % 2 else "chmod", directory, 1)

    def compare(label: str, rate: Callable[..., float]) -> None:
        rates: dict[Tree, list[float]] = {plain: [], taken: []}
        for first in turns:
            for tree, other in ((plain, taken), (taken, plain)):
                other.settle()
                rates[tree].append(rate(tree, first=first))
        ratios = [b / a for a, b in zip(*rates.values(), strict=True)]
        low, median, high = statistics.quantiles(ratios)
        medians = (f"{statistics.median(own):.0f}" for own in rates.values())
        table.row(label, *medians, f"{median:.2f} ({low:.2f}-{high:.2f})")

    table.head("Per second", "No snapshot", f"{SNAPSHOTS} snapshots", "Ratio")
    for label, call in CALLS.items():
        compare(label, partial(Tree.call_rate, call=call))
    for label, task in CHANGES.items():
        compare(label, partial(Tree.change, task=task, count=TURN))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", type=int)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/boomfs")
    parser.add_argument("--rounds", type=int, default=21)
    args = parser.parse_args()
    if args.files < (needed := (SNAPSHOTS + args.rounds * (TURN + 1)) * PER_DIRECTORY):
        parser.error(f"{args.rounds} rounds need at least {needed} files")
    with ExitStack() as cleanup:
        binary, sizes = args.binary.resolve(), [10 * PER_DIRECTORY, args.files]
        data = [populate(cleanup, binary, files) for files in sizes]
        with ExitStack() as running:
            trees = [Tree(running, binary, original) for original in data]
            show_times(trees, sizes, args.rounds)
            show_writes(trees[0], args.rounds)
        plain, taken = (Tree(cleanup, binary, data[1]) for _ in range(2))
        show_rates(plain, taken, args.files // PER_DIRECTORY, args.rounds)


if __name__ == "__main__":
    main()
