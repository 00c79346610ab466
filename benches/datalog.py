#!/usr/bin/env python3
"""Times recursive Datalog programs on `boomfs olg run` and on DuckDB's recursive SQL.

Needs the Python package duckdb. Each figure is the median of several runs, which
alternate between the engines.
"""

import argparse
import os
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path

import table

Edges = Iterable[tuple[int, int]]

# Overlog rules, and the same relation as a recursive common table expression.
CLOSURE = (
    "out(A, B) :- link(A, B); out(A, C) :- out(A, B), link(B, C);",
    "FROM link UNION SELECT o.a, l.b FROM pair o, link l WHERE o.b = l.a",
)
COUSINS = (
    (
        "out(A, B) :- link(P, A), link(P, B), A != B;"
        "out(A, B) :- out(P, Q), link(P, A), link(Q, B);"
    ),
    (
        "SELECT l.b, m.b FROM link l, link m WHERE l.a = m.a AND l.b != m.b UNION "
        "SELECT l.b, m.b FROM pair o, link l, link m WHERE l.a = o.a AND m.a = o.b"
    ),
)
FROM_ZERO = (
    "out(0, B) :- link(0, B); out(0, C) :- out(0, B), link(B, C);",
    "FROM link WHERE a = 0 UNION SELECT 0, l.b FROM pair o, link l WHERE o.b = l.a",
)

DUCKDB = """
import duckdb, sys
duckdb.sql("SET threads = 1; SET enable_progress_bar = false")
duckdb.sql("CREATE TABLE link(a BIGINT, b BIGINT); COPY link FROM 'link.csv'")
query = f"WITH RECURSIVE pair(a, b) AS ({sys.argv[1]}) SELECT count(*) FROM pair"
print(duckdb.sql(query).fetchall())
"""


def random_graph(nodes: int, degree: int) -> Edges:
    draw = random.Random(0)
    return [(a, b) for a in range(nodes) for b in draw.sample(range(nodes), degree)]


def measure(command: list[str], directory: str) -> tuple[float, float, float, int]:
    """Returns the wall time, the CPU time, the peak memory in MiB and the count."""
    start = time.monotonic()
    before = os.times()
    # A direct child would start with the resident set of this process.
    timed = ["time", "--format=%M", *command]
    done = subprocess.run(
        timed, cwd=directory, capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        sys.exit(done.stderr)
    wall, after = time.monotonic() - start, os.times()
    cpu = sum(after[2:4]) - sum(before[2:4])
    rows = int(re.findall(r"\d+", done.stdout)[0])
    return wall, cpu, int(done.stderr.split()[-1]) / 1024, rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("boomfs", type=Path)
    parser.add_argument("--runs", type=int, default=5)
    args = parser.parse_args()
    workloads = [
        ("Closure of a random graph", CLOSURE, random_graph(1500, 3)),
        ("Closure of a chain", CLOSURE, [(n, n + 1) for n in range(1500)]),
        ("Same generation", COUSINS, [((n - 1) // 2, n) for n in range(1, 3000)]),
        ("Reachability, 500,000 edges", FROM_ZERO, random_graph(100_000, 5)),
        ("Closure, ten times larger", CLOSURE, random_graph(4750, 3)),
    ]
    run = [str(args.boomfs.resolve()), "olg", "run", "p.olg", "--facts=link=link.csv"]
    table.head("Seconds, MiB", "Rows", "DuckDB", "1 worker", "2 workers")
    for title, (rules, sql), edges in workloads:
        commands = {
            "DuckDB, 1 thread": [sys.executable, "-c", DUCKDB, sql],
            "1 worker": run,
            "2 workers": [*run, "--workers=2"],
        }
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "link.csv").write_text(
                "".join(f"{a},{b}\n" for a, b in edges)
            )
            Path(directory, "p.olg").write_text(
                "table link(A: int, B: int); view out(A: int, B: int);\n"
                f"{rules}\n? rows(count<*>) :- out(_, _);\n"
            )
            rounds = [
                [measure(command, directory) for command in commands.values()]
                for _ in range(args.runs)
            ]
        counts = {run[3] for runs in rounds for run in runs}
        if len(counts) != 1:
            sys.exit(f"{title}: the engines disagree: {counts}")
        cells = []
        for name, runs in zip(commands, zip(*rounds, strict=True), strict=True):
            wall, cpu, memory, _ = map(statistics.median, zip(*runs, strict=True))
            print(f"{title}, {name}: {cpu:.2f} s of CPU time", file=sys.stderr)
            cells.append(f"{wall:.2f}, {memory:.0f}")
        table.row(title, counts.pop(), *cells)


if __name__ == "__main__":
    main()
