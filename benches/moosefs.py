"""Benchmarks two boomfs mounts, with and without delegate=all, beside MooseFS, in turns.

Needs root, git, a release build, and Debian's moosefs-master, moosefs-chunkserver and
moosefs-client. It runs in its own network namespace, because MooseFS refuses loopback
addresses:

    unshare --net python3 benches/moosefs.py [calls] [tools] [shared]

Every server is a separate process, and both systems keep three unencrypted replicas.
boomfs has three NameNodes and MooseFS one master.
"""

import argparse
import json
import os
import random
import socket
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from statistics import median

from delay import delayed_namespace

ROOT = Path(__file__).resolve().parent.parent
os.environ.setdefault("BOOMFS", str(ROOT / "target/release/boomfs"))
sys.path.append(str(ROOT / "gateway/tests"))

import table
from clusters import BINARY, Boomfs, Processes, wait_for

# A row of the result: its label, the boomfs mount, and that mount's and MooseFS's rates.
Row = tuple[str, str, float, float]

MODES = ("default", "delegate=all")
SHARED_FILES = 200
# Each command runs in a new copy of the tree, or after a remount if it is marked so.
TOOLS = [
    ("tar x", False, "tar xf ../../tree.tar"),
    ("cp -a", False, "cp -a tree copy"),
    ("find", True, "find tree -type f"),
    ("find -size", True, "find tree -size +8k"),
    ("git status", True, "git --git-dir=$GIT --work-tree=tree status --short"),
    ("grep -r", True, "grep -r -c needle tree; test $? = 1"),
    ("grep -r, repeated", False, "grep -r -c needle tree; test $? = 1"),
    ("sed -i, 200 files", True, "head -200 ../../names | xargs sed -i s/a/b/"),
    ("chmod -R", True, "chmod -R go-r tree"),
    ("rm -rf", True, "rm -rf tree"),
]


@dataclass
class Mount:
    path: Path
    # Returns once the filesystem is mounted; its process ends with the unmount.
    command: str

    @property
    def remount(self) -> str:
        return f"umount {self.path} && {self.command} >/dev/null 2>&1"


class MooseFs(Processes):
    """A master and three chunkservers."""

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        empty = Path("/var/lib/mfs/metadata.mfs.empty").read_bytes()
        (self.directory / "metadata.mfs").write_bytes(empty)
        (self.directory / "exports").write_text("* / rw,alldirs,admin,maproot=0:0\n")
        self.serve(
            "mfsmaster",
            self.directory,
            "initialized properly",
            EXPORTS_FILENAME=self.directory / "exports",
        )
        for n in range(3):
            own = self.directory / f"cs{n}"
            (own / "data").mkdir(parents=True)
            (own / "hdd").write_text(f"{own}/data\n")
            self.serve(
                "mfschunkserver",
                own,
                "initialized properly",
                HDD_CONF_FILENAME=own / "hdd",
                MASTER_HOST=self.host,
                BIND_HOST=f"{self.host}{n}",
                CSSERV_LISTEN_HOST=f"{self.host}{n}",
            )

    def serve(self, program: str, data: Path, ready: str, **settings: object) -> None:
        settings |= {"WORKING_USER": "root", "WORKING_GROUP": "root"}
        settings |= {"DATA_PATH": data, "NICE_LEVEL": 0}
        config = data / "config"
        config.write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
        self.start(data.name, program, "-f", "-c", config, "start", ready=ready)

    def keep_three_replicas(self, mount: Path, *enter: str) -> None:
        """Waits until new files get three. `enter` joins the mount's network namespace."""
        self.run(*enter, "mfssetgoal", "3", mount)
        probe = mount / "probe"

        def has_three_replicas() -> bool:
            probe.unlink(missing_ok=True)
            probe.write_text("probe")
            return "copy 3" in self.run(*enter, "mfsfileinfo", probe)

        wait_for("three chunkservers", has_three_replicas)


def shell(command: str, directory: Path | None = None) -> None:
    subprocess.run(
        command, shell=True, cwd=directory, check=True, stdout=subprocess.DEVNULL
    )


def write_tree(base: Path, files: int) -> None:
    """A seeded source tree: 12 files per directory, with a median size of 4 KiB."""
    numbers = random.Random(1)
    directories, names = [Path("tree")], []
    for n in range(files):
        if n % 12 == 0:
            directories.append(numbers.choice(directories) / f"d{n}")
            (base / directories[-1]).mkdir(parents=True)
        names.append(directories[-1] / f"f{n}.c")
        size = min(int(numbers.lognormvariate(8.3, 1.2)), 500_000)
        (base / names[-1]).write_text(numbers.randbytes(size // 2).hex())
    (base / "names").write_text("".join(f"{name}\n" for name in names))
    shell("tar cf tree.tar tree", base)
    shell("git init -q --bare objects", base)
    shell("git --git-dir=objects --work-tree=tree add .", base)


def calls(mounts: dict[str, Mount], files: int) -> Iterator[Row]:
    for mode in MODES:
        ours, theirs = mounts[mode], mounts["MooseFS"]
        command: list[str | Path] = [BINARY, "bench", ours.path, "--json"]
        command += [f"--baseline={theirs.path}", f"--files={files}"]
        # The pause lets both systems write the prepared files to disk.
        command += [f"--remount={ours.remount} && {theirs.remount} && sleep 8"]
        command += ["--time=40"]
        for line in subprocess.check_output(command).splitlines():
            row = json.loads(line)
            label = f"{row['directories']}: {row['work']} ({row['threads']})"
            yield label, mode, row["rate"], row["rate_beside"]


def compare(label: str, rate: Callable[[str], float]) -> Iterator[Row]:
    theirs = rate("MooseFS")
    return ((label, mode, rate(mode), theirs) for mode in MODES)


def tools(mounts: dict[str, Mount], turn: int) -> Iterator[Row]:
    """Rates are runs per second. They include flushing deferred work."""

    def run(label: str, remount: bool, command: str, name: str) -> float:
        mount = mounts[name]
        directory = mount.path / f"tools-{turn}-{name}"
        git = mount.path.parent / f"git-{name}"
        directory.mkdir(exist_ok=True)
        if label == "git status":
            # The repository is on the local disk. This run records the files' attributes.
            shell(f"rm -rf {git}; cp -a ../../objects {git}", directory)
            shell(f"git --git-dir={git} --work-tree=tree status", directory)
        if remount:
            shell(mount.remount)
        start = time.perf_counter()
        shell(f"GIT={git}; {command} && sync .", directory)
        return 1 / (time.perf_counter() - start)

    for tool in TOOLS:
        yield from compare(tool[0], partial(run, *tool))


def shared(mounts: dict[str, Mount], turn: int) -> Iterator[Row]:
    """Two mounts create, rename and remove their own files in one directory."""

    def work(directory: Path, prefix: str) -> None:
        for n in range(SHARED_FILES):
            (directory / f"{prefix}{n}").touch(exist_ok=False)
            (directory / f"{prefix}{n}").rename(directory / f"{prefix}{n}.new")
            (directory / f"{prefix}{n}.new").unlink()

    def run(name: str) -> float:
        pair = [mounts[name + n].path / f"shared-{turn}-{name}" for n in ("", "2")]
        pair[0].mkdir()
        start = time.perf_counter()
        with ThreadPoolExecutor() as pool:
            list(pool.map(work, pair, "ab"))
        return 6 * SHARED_FILES / (time.perf_counter() - start)

    yield from compare("one directory, two mounts", run)


def configure_network() -> None:
    """Gives this namespace the addresses that the servers use."""
    if [name for _, name in socket.if_nameindex() if name.startswith(("e", "w"))]:
        sys.exit("run this in its own network namespace, with `unshare --net`")
    Processes.host = "10.77.0.1"
    shell("ip link set lo up")
    for suffix in ("", "0", "1", "2"):
        shell(f"ip address add {Processes.host}{suffix}/32 dev lo")


def start(cleanup: ExitStack, round_trip: float, files: int) -> dict[str, Mount]:
    configure_network()
    enter = delayed_namespace(cleanup, round_trip) if round_trip else ""
    ours, theirs = Boomfs(cleanup, 3, 0, "--plaintext-data"), MooseFs(cleanup)
    os.environ |= ours.environment
    base = Processes(cleanup).directory
    boomfs = f"{BINARY} mount --background --plaintext-data {ours.find}"
    commands = {
        "default": boomfs,
        "delegate=all": f"{boomfs} -o delegate=all",
        "MooseFS": f"mfsmount -H {theirs.host} -o mfsnice=0",
    }
    mounts = {}
    for name, command in commands.items():
        for second in ("", "2"):
            path = base / (name + second)
            path.mkdir()
            mounts[name + second] = Mount(path, f"{enter} {command} {path}")
            ours.run("sh", "-c", f"{enter} {command} {path}")
            cleanup.callback(subprocess.call, ["umount", "-l", path])
    theirs.keep_three_replicas(mounts["MooseFS"].path, *enter.split())
    write_tree(base, files)
    return mounts


def report(results: dict[str, dict[str, list[tuple[float, float]]]]) -> None:
    """Tests that differ only in their number of threads share a row."""
    cells = defaultdict(list)
    for label, rows in results.items():
        theirs = median(b for mode in MODES for _, b in rows[mode])
        ratios = [median(a / b for a, b in rows[mode]) for mode in MODES]
        cells[label.rsplit(" (", 1)[0]].append([theirs, *ratios])
    table.head("Operation", "MooseFS, per second", *MODES)
    for label, tests in cells.items():
        table.row(
            label,
            *("/".join(map(table.text, column)) for column in zip(*tests, strict=True)),
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tasks", nargs="*", default=["calls", "tools", "shared"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--files", type=int, default=1000, help="in each test")
    parser.add_argument("--delay", type=float, default=0, help="round trip in ms")
    args = parser.parse_args()
    results: dict[str, dict[str, list[tuple[float, float]]]] = {}
    with ExitStack() as cleanup:
        mounts = start(cleanup, args.delay / 1000, args.files)
        for turn in range(args.rounds):
            tasks = {
                "calls": calls(mounts, args.files),
                "tools": tools(mounts, turn),
                "shared": shared(mounts, turn),
            }
            for label, mode, ours, theirs in chain(*map(tasks.__getitem__, args.tasks)):
                print(f"{label}, {mode}: {ours:.2f} {theirs:.2f}", file=sys.stderr)
                rows = results.setdefault(label, defaultdict(list))
                rows[mode].append((ours, theirs))
    report(results)


if __name__ == "__main__":
    main()
