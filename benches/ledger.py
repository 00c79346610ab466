"""Accounts for the cost of single system calls in existing directories, beside MooseFS.

Needs what benches/moosefs.py needs, and:

    cargo build --release && cargo build --release -p boomfs-benches --examples
    unshare --net python3 benches/ledger.py target/release/boomfs [OTHER_BINARY...]

Each binary gets a cluster of its own. All systems take turns, and each series of calls
starts with a new mount. The floor is the time of a replicated, synced write that does
nothing else (benches/examples/floor.rs).
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from moosefs import ROOT, MooseFs, configure_network

sys.path.append(str(ROOT / "gateway/tests"))

import table
from clusters import Boomfs, Processes, wait_for

CONTENTS = b"0123456789abcdef" * 256
ROLES = ("mount", "leader", "followers", "data")
# The leader's counters and the mount's, with their headings.
COUNTS = {
    "runs": "runs",
    "log_entry": "entries",
    "commands": "commands",
    "questions": "reads",
    "fuse": "FUSE",
}


def create(path: Path, contents: bytes) -> None:
    descriptor = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644)
    if contents:
        os.write(descriptor, contents)
    os.close(descriptor)


def read(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    contents = os.read(descriptor, len(CONTENTS))
    os.close(descriptor)
    if contents != CONTENTS:
        raise RuntimeError(f"{path} has the wrong contents")


# Each call gets the path of a file, and finds what the calls before it have left.
CALLS: dict[str, Callable[[Path], object]] = {
    "create": lambda path: create(path.with_suffix(".empty"), b""),
    "write 4 KiB": lambda path: create(path, CONTENTS),
    "stat": Path.stat,
    "read 4 KiB": read,
    "chmod": lambda path: path.chmod(0o640),
    "rename": lambda path: path.rename(path.with_suffix(".moved")),
    "unlink": lambda path: path.with_suffix(".moved").unlink(),
}


class System:
    """A cluster and its mount."""

    def __init__(self, name: str, cluster: Processes, *mount: str | Path) -> None:
        self.name, self.cluster = name, cluster
        self.path = cluster.directory / "mnt"
        self.path.mkdir()
        self.mount = [*mount, self.path]
        self.remount()
        cluster.cleanup.callback(subprocess.call, ["umount", "-l", self.path])

    def remount(self) -> None:
        if self.path.is_mount():
            self.cluster.run("umount", self.path)
            self.cluster.running["mount"].wait()
        self.cluster.start("mount", *self.mount, ready="")
        wait_for(f"the mount of {self.name}", self.path.is_mount)

    def role(self, process: str) -> str:
        """The first NameNode stays the leader, and MooseFS's master is started first."""
        if process == next(iter(self.cluster.running)):
            return "leader"
        return {"mo": "mount", "nn": "followers"}.get(process[:2], "data")

    def usage(self) -> Counter[str]:
        """By role, the CPU nanoseconds and the times that a thread was scheduled."""
        totals = Counter[str]()
        for name, process in self.cluster.running.items():
            for file in Path(f"/proc/{process.pid}/task").glob("*/schedstat"):
                try:
                    cpu, _, wakeups = file.read_text().split()
                except OSError:
                    continue  # The thread has ended.
                totals[f"{self.role(name)} cpu"] += int(cpu)
                totals[f"{self.role(name)} wakeups"] += int(wakeups)
        return totals

    def counts(self) -> Counter[str]:
        if not isinstance(self.cluster, Boomfs):
            return Counter()
        stats = json.loads(os.getxattr(self.path, "boomfs.stats"))
        counts = Counter[str](fuse=sum(c["begun"] for c in stats["calls"].values()))
        try:
            query = ["query", "--json", "sys_counter(Name, Value)", self.cluster.find]
            rows = self.cluster.run(self.cluster.binary, *query).splitlines()
        except RuntimeError:
            rows = []  # Releases before 0.2 lack the relation.
        leader = {row["Name"]: row["Value"] for row in map(json.loads, rows)}
        counts.update(leader | stats["traffic"])
        return counts

    def measure(self, call: str, directory: str, files: int) -> dict[str, float]:
        """The means for one call. They include the work that the calls have deferred."""
        self.remount()
        paths = [self.path / directory / f"f{n}" for n in range(files)]
        before = self.counts() + self.usage()
        start = time.perf_counter_ns()
        for path in paths:
            CALLS[call](path)
        descriptor = os.open(self.path / directory, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)
        elapsed = time.perf_counter_ns() - start
        spent = self.usage() + self.counts() - before + Counter(time=elapsed)
        return defaultdict(float, {key: n / files for key, n in spent.items()})


def report(rounds: dict[tuple[str, str], list[dict[str, float]]], floor: float) -> None:
    print(f"floor: {floor:.0f} us. Roles show CPU us / wakeups. Medians per call:")
    headings = [f"{role:>12}" for role in ROLES] + [f"{h:>9}" for h in COUNTS.values()]
    print(f"{'':28}{'us':>6}{'speed':>6}{'cost':>6}" + "".join(headings))
    for (call, name), samples in rounds.items():
        mean = {key: median(s[key] for s in samples) for key in list(samples[0])}
        mean = defaultdict(float, mean)
        pairs = list(zip(samples, rounds[call, "MooseFS"], strict=True))
        speed = median(peer["time"] / own["time"] for own, peer in pairs)
        cost = median(own["time"] / (peer["time"] + floor * 1e3) for own, peer in pairs)
        line = (
            f"{call:12}{name[-15:]:16}{mean['time'] / 1e3:6.0f}{speed:6.2f}{cost:6.2f}"
        )
        for role in ROLES:
            line += f"{mean[f'{role} cpu'] / 1e3:7.0f} /{mean[f'{role} wakeups']:3.0f}"
        counts = (f"{mean[key]:9.1f}" if mean[key] else f"{'':9}" for key in COUNTS)
        print((line + "".join(counts)).rstrip())
    print("speed = MooseFS's time / time; cost = time / (MooseFS's time + floor)")
    names = list(dict.fromkeys(name for _, name in rounds))
    table.head("Microseconds", *names, "Leader CPU")
    for call in CALLS:
        columns = [*((name, "time") for name in names), (names[0], "leader cpu")]
        table.row(
            call,
            *(
                median(s[key] for s in rounds[call, name]) / 1e3
                for name, key in columns
            ),
        )
    table.row("floor", floor, *("" for _ in names))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, nargs="+")
    parser.add_argument("--namenodes", type=int, default=3)
    parser.add_argument("--files", type=int, default=800, help="in each series")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--options", help="mount options, such as delegate=all")
    parser.add_argument(
        "--floor", type=Path, default=ROOT / "target/release/examples/floor"
    )
    args = parser.parse_args()
    configure_network()
    rounds, floors = defaultdict(list), []
    with ExitStack() as cleanup:
        systems = []
        for binary in (path.resolve() for path in args.binaries):
            plain = "--plaintext-data"
            ours = Boomfs(cleanup, args.namenodes, 0, plain, binary=binary)
            options = ["-o", args.options] if args.options else []
            mount = [binary, "mount", ours.find, plain, *options]
            systems.append(System(binary.name, ours, *mount))
        theirs = MooseFs(cleanup)
        mount = ["mfsmount", "-f", "-H", theirs.host, "-o", "mfsnice=0"]
        systems.append(System("MooseFS", theirs, *mount))
        theirs.keep_three_replicas(systems[-1].path)
        for turn in range(args.rounds):
            floor = [args.floor.resolve(), ".", str(args.namenodes), str(args.files)]
            floors.append(float(theirs.run(*floor)))
            for system in systems:
                (system.path / f"d{turn}").mkdir()
            for call in CALLS:
                for system in systems:
                    sample = system.measure(call, f"d{turn}", args.files)
                    rounds[call, system.name].append(sample)
    report(rounds, median(floors))


if __name__ == "__main__":
    main()
