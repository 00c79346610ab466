"""Measures snapshots of many files with contents, beside those of a thousand files.

Needs FUSE, and:

    cargo build --release -p boomfs -p boomfs-benches --bin boomfs --example populate

Each size gets one NameNode and three DataNodes. The NameNodes restart before measuring.
"""

import argparse
import os
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from scale import PER_DIRECTORY, POPULATE, ROOT, Cluster

SNAPSHOTS = 100
# The directories whose files one turn changes with 64 commands in flight. It changes
# one more through a mount.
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


class Tree(Cluster):
    """Files of one byte in the directories /d0, /d1 and so on."""

    def __init__(self, cleanup: ExitStack, binary: Path, files: int) -> None:
        super().__init__(cleanup, binary)
        self.create_with_blocks(files)
        self.block_reports()
        self.start("mount")
        cleanup.callback(self.run, "umount", "mnt")
        self.unchanged = 0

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
            time.sleep(0.3)
            if self.cpu_seconds("nn") - before < 0.06:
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

    def rates(self, snapshots: int) -> dict[str, int]:
        """Changes files that no earlier turn has renamed, with this many snapshots."""
        names = [f"s{n}" for n in range(snapshots)]
        for name in names:
            self.snapshot("create", "/", name)
        rates = {}
        for label, task in CHANGES.items():
            self.settle()
            rates[label] = self.change(task, self.unchanged, TURN)
        directory = self.directory / f"mnt/d{self.unchanged + TURN}"
        paths = [directory / f"file-{n:05}.dat" for n in range(PER_DIRECTORY)]
        for label, call in CALLS.items():
            self.settle()
            start = time.perf_counter()
            for path in paths:
                call(path)
            rates[label] = round(len(paths) / (time.perf_counter() - start))
        self.unchanged += TURN + 1
        if names:
            self.delete(*names)
        return rates

    def write_times(self, size: int) -> tuple[float, float]:
        """The first and second synced write of 4 KiB to a file in a snapshot."""
        path = self.directory / "mnt/file"
        path.write_bytes(os.urandom(size))
        self.snapshot("create", "/", "written")

        def write() -> None:
            with path.open("r+b", buffering=0) as file:
                file.write(os.urandom(4096))
                os.fsync(file.fileno())

        times = milliseconds(write), milliseconds(write)
        path.unlink()
        self.delete("written")
        return times


def show(label: str, *values: str) -> None:
    print(f"{label:44}" + "".join(f"{value:>22}" for value in values), flush=True)


def show_rates(tree: Tree, rounds: int) -> None:
    show("commands per second", "no snapshot", f"{SNAPSHOTS} snapshots", "ratio")
    turns: dict[int, list[dict[str, int]]] = {0: [], SNAPSHOTS: []}
    for number in range(rounds):
        for count in sorted(turns, reverse=number % 2 == 1):
            turns[count].append(tree.rates(count))
    for label in [*CHANGES, *CALLS]:
        plain, taken = ([rates[label] for rates in turns[n]] for n in turns)
        ratios = sorted(b / a for a, b in zip(plain, taken, strict=True))
        medians = (f"{statistics.median(rates):.0f}" for rates in (plain, taken))
        low, _, high = statistics.quantiles(ratios)
        spread = f"({low:.2f} to {high:.2f})"
        show(label, *medians, f"{statistics.median(ratios):.2f} {spread}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", type=int)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/boomfs")
    parser.add_argument("--rounds", type=int, default=7)
    args = parser.parse_args()
    if args.files < (needed := 2 * args.rounds * (TURN + 1) * PER_DIRECTORY):
        parser.error(f"{args.rounds} rounds need at least {needed} files")
    with ExitStack() as cleanup:
        sizes = [PER_DIRECTORY, args.files]
        trees = [Tree(cleanup, args.binary.resolve(), files) for files in sizes]
        small, large = trees
        show("milliseconds", *(f"{files} files" for files in sizes))
        times = [[tree.create_time() for tree in trees] for _ in range(args.rounds)]
        medians = map(statistics.median, zip(*times, strict=True))
        show("snapshot create", *(f"{elapsed:.0f}" for elapsed in medians))
        for changes in (10, 1000, 10_000, 100_000):
            row = (
                f"{tree.diff_time(changes, 3):.0f}" if changes <= files else ""
                for tree, files in zip(trees, sizes, strict=True)
            )
            show(f"snapshot diff, {changes} changes", *row)
        show_rates(large, args.rounds)
        show("synced write of 4 KiB, milliseconds", "first", "second")
        for size in (MIB // 16, 4 * MIB, 64 * MIB):
            writes = [small.write_times(size) for _ in range(args.rounds)]
            medians = map(statistics.median, zip(*writes, strict=True))
            show(f"block of {size // 1024} KiB", *(f"{ms:.1f}" for ms in medians))


if __name__ == "__main__":
    main()
