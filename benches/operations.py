"""Measures how much administrative jobs on a large tree delay another client.

Needs root, FUSE, and:

    cargo build --release && cargo build --release -p boomfs-benches --examples

While each job runs, a mount sets the times of one of 16 files 100 times a second. Latency
counts from the moment that a call was due, so a stall also counts for the calls behind it.
"""

import argparse
import itertools
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
os.environ.setdefault("BOOMFS", str(ROOT / "target/release/boomfs"))
sys.path.append(str(ROOT / "gateway/tests"))

from clusters import BINARY, Boomfs

INTERVAL = 0.01
PROBES = 16


def measure(label: str, probes: list[Path], job: Callable[[], object]) -> None:
    def call(probe: Path, due: float) -> float:
        os.utime(probe)
        return (time.perf_counter() - due) * 1000

    with ThreadPoolExecutor(len(probes) + 1) as pool:
        running, calls = pool.submit(job), []
        start = due = time.perf_counter()
        for probe in itertools.cycle(probes):
            calls.append(pool.submit(call, probe, due))
            due += INTERVAL
            time.sleep(max(0, due - time.perf_counter()))
            if running.done():
                break
        running.result()
    latencies = sorted(done.result() for done in calls)
    figures = [time.perf_counter() - start]
    figures += [latencies[int(p * (len(latencies) - 1))] for p in (0.5, 0.99, 1)]
    print(f"{label:28}" + "".join(f"{n:10.1f}" for n in figures), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", type=int)
    parser.add_argument("--namenodes", type=int, default=1)
    args = parser.parse_args()
    with ExitStack() as cleanup:
        cluster = Boomfs(cleanup, args.namenodes, 0)

        def run(*command: str | Path) -> str:
            return subprocess.check_output(
                command, cwd=cluster.directory, env=cluster.environment, text=True
            )

        def boomfs(command: str, *more: str) -> str:
            return run(BINARY, *command.split(), cluster.find, *more)

        def value(query: str) -> object:
            [found] = json.loads(boomfs("query --json", query)).values()
            return found

        def remove(trash: str, remaining: str) -> None:
            boomfs(f"trash {trash}")
            boomfs("fs", "rm", "-r", "--background", "/tree")
            while value(f"? r(N) :- {remaining};") != 0:
                time.sleep(1)

        leader = value("? r(A) :- governing([_, N]), namenode(N, Host: A);")
        run(BINARY.parent / "examples/populate", str(leader), "tree", str(args.files))
        names = boomfs("fs", "ls", "/").split()
        boomfs("fs", "mkdir", "/tree")
        boomfs("fs", "mv", *(f"/{name}" for name in names), "/tree")
        for n in range(args.namenodes):
            cluster.kill(f"nn{n}")
            cluster.start(f"nn{n}")
        mount = cluster.mount()
        probes = [mount / f"probe{n}" for n in range(PROBES)]
        for probe in probes:
            probe.touch()

        os.sync()

        jobs: dict[str, Callable[[], object]] = {
            "nothing": lambda: time.sleep(5),
            "set a quota": lambda: boomfs("quota /tree --max-bytes 1000T"),
            "remove the quota": lambda: boomfs("quota /tree --none"),
            "backup": lambda: boomfs("backup metadata.backup"),
            "fsck": lambda: boomfs("fsck"),
            "remove into the trash": lambda: remove(
                "enable", "N := count<*> { detached(_) }"
            ),
            "restore from the trash": lambda: boomfs("trash restore /tree"),
            "remove and free": lambda: remove(
                "disable", f"usage(Inodes), N := Inodes - {1 + PROBES}"
            ),
        }
        columns = ("seconds", "median ms", "p99 ms", "max ms")
        print(f"{'':28}" + "".join(f"{column:>10}" for column in columns))
        for label, job in jobs.items():
            measure(label, probes, job)


if __name__ == "__main__":
    main()
