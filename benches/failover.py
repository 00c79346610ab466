"""Runs drills, and tabulates their failover times and the cost of an occasional read."""

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import table

DRILLS = [
    "kill-leader --testbed --rounds=200",
    "kill-leader --testbed --rounds=10 --files=1000000",
    # DataNodes of 0.2.0 can leave the end of a reply unsent on such links.
    "kill-leader --rtt=30ms --datanodes=0 --rounds=10",
    "pause-leader --testbed --rounds=40",
    "cut-leader --testbed --rounds=40",
    "kill-minority --namenodes=5 --rounds=10",
    "kill-all --rounds=10",
    "change-namenodes --rounds=3",
]
READS = 200


def failover_ms(boomfs: Path, servers: Path, drill: str) -> list[object]:
    """The median and the maximum."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "report.json")
        command: list[str | Path] = [boomfs, "drill", *drill.split(), "--json", file]
        command += ["--from", servers]
        subprocess.run(command, stdout=sys.stderr, check=True)
        failover = json.loads(file.read_text())["failover"]
    return [
        failover[key] if failover["count"] else "" for key in ("median_ms", "most_ms")
    ]


def occasional_read_us(boomfs: Path) -> list[float]:
    """The median and the mean of a statfs call after about 0.1 s without requests."""
    with tempfile.TemporaryDirectory() as directory:
        mount, data = Path(directory, "mount"), Path(directory, "data")
        mount.mkdir()
        options: list[str | Path] = ["--namenodes=3", "--mount", mount, "--data", data]
        with subprocess.Popen([boomfs, "up", *options], stdout=subprocess.PIPE) as up:
            try:
                if not any(line.startswith(b"ready") for line in up.stdout or []):
                    sys.exit(f"{boomfs} up has failed")
                times = []
                for _ in range(READS):
                    time.sleep(random.uniform(0.05, 0.15))
                    started = time.monotonic()
                    os.statvfs(mount)
                    times.append((time.monotonic() - started) * 1e6)
            finally:
                up.terminate()
    return [statistics.median(times), statistics.mean(times)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("boomfs", type=Path)
    parser.add_argument(
        "drills", nargs="*", default=DRILLS, help="each with its options"
    )
    parser.add_argument("--baseline", type=Path, help="another binary to measure")
    args = parser.parse_args()
    binaries = [args.boomfs, *filter(None, [args.baseline])]

    def head(subject: str, first: str, second: str) -> None:
        titles = [first, second, f"Baseline: {first.lower()}", second]
        table.head(subject, *titles[: 2 * len(binaries)])

    head("Drill", "Median, ms", "Maximum")
    for drill in args.drills:
        table.row(
            f"`{drill}`",
            *(ms for b in binaries for ms in failover_ms(args.boomfs, b, drill)),
        )
    head("Read", "Median, µs", "Mean")
    times = (us for binary in binaries for us in occasional_read_us(binary))
    table.row("`statfs` on an idle cluster", *times)


if __name__ == "__main__":
    main()
