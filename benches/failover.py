"""Runs drills, and tabulates their failover times and their longest operations."""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path

import table

DRILLS = [
    "kill-leader --rounds=200",
    "pause-leader --rounds=50",
    "cut-leader --rounds=50",
    "kill-all --rounds=50",
    "kill-minority --namenodes=5",
    "change-namenodes",
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("boomfs", type=Path)
    parser.add_argument(
        "drills", nargs="*", default=DRILLS, help="each with its options"
    )
    args = parser.parse_args()
    table.head("Drill", "Median, ms", "Maximum", "Longest operation")
    for drill in args.drills:
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory, "report.json")
            command = [args.boomfs, "drill", *drill.split(), "--json", file]
            subprocess.run(command, stdout=sys.stderr, check=True)
            report = json.loads(file.read_text())
        failover = report["failover"]
        times = (
            failover[key] if failover["count"] else ""
            for key in ("median_ms", "most_ms")
        )
        table.row(f"`{drill}`", *times, report["latency"]["most_ms"])


if __name__ == "__main__":
    main()
