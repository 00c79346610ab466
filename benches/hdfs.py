"""Benchmarks the HDFS gateway beside HDFS 2.7.3, with the same clients, in turns.

Needs a JDK, `pip install pyspark==4.3.0`, the jars of pyspark 2.4.8, and:

    cargo build --release && cargo build --release -p boomfs-benches --examples

Each side has one NameNode and three DataNodes as separate processes. Neither encrypts
file data. The files that the tasks use are written first, and then all servers are
restarted. The first rounds warm the JVMs up and are not counted.
"""

import argparse
import os
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parent.parent
os.environ.setdefault("BOOMFS", str(ROOT / "target/release/boomfs"))
os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
sys.path += [str(ROOT / "gateway/tests"), str(ROOT / "examples/hadoop")]

import parquet
import table
from clusters import BINARY, Boomfs, Hdfs, Processes
from pyspark.sql import SparkSession

FILES = 20_000
SPARK_ROWS = 5_000_000
WARM_UP = 2

# The rows of each task: a name, the command of hdfs_load that makes its files before
# the restart, if any, and the command that is measured. {n} is the round.
TREE = f"fill /tree {FILES}"
TASKS = {
    "metadata": [
        ("create and close", "", f"create /new {FILES}"),
        ("stat", TREE, f"stat /tree {FILES}"),
        ("list 200 entries", TREE, f"list /tree {FILES}"),
        ("rename", TREE, f"rename /tree {FILES}"),
        ("delete", f"create /old{{n}} {FILES}", f"delete /old{{n}} {FILES}"),
    ],
    "stream": [
        ("write MiB, 1 at once", "", "write /new 1 1024"),
        ("read MiB, 1 at once", "write /one 1 1024", "read /one 1 1024"),
    ],
    "streams": [
        ("write MiB, 200 at once", "", "write /new 200 8"),
        ("read MiB, 200 at once", "write /many 200 8", "read /many 200 8"),
    ],
    "spark": [("Spark Parquet, 1,000 rows", "", "spark")],
}


def spark_rate(url: str) -> float:
    builder = SparkSession.builder.master("local[2]")
    spark = builder.config("spark.ui.showConsoleProgress", "false").getOrCreate()
    start = time.perf_counter()
    totals = parquet.write_and_sum(spark, f"{url}/sales", SPARK_ROWS)
    assert sum(totals.values()) == SPARK_ROWS // 1000 * sum(range(1000))
    return SPARK_ROWS / 1000 / (time.perf_counter() - start)


def rate(cluster: Processes, url: str, command: str) -> float:
    if command == "spark":
        return spark_rate(url)
    load = BINARY.parent / "examples/hdfs_load"
    os.sync()
    measured = float(cluster.run(load, url, *command.split()))
    cluster.run(load, url, "remove", "/new", "0")
    return measured


def one_round(sides: list[tuple[Processes, str]], command: str, n: int) -> list[float]:
    """The sides take turns in going first, because Spark's JVM keeps getting faster."""
    step = -1 if n % 2 else 1
    return [rate(*side, command.format(n=n)) for side in sides[::step]][::step]


def restart(ours: Boomfs, theirs: Hdfs) -> None:
    os.sync()
    for cluster in (ours, theirs):
        for name in cluster.running:
            cluster.kill(name)
    for name in ours.running:
        ours.start(name)
    for name in theirs.running:
        theirs.start(name, ready="RPC up at" if name == "nn" else "")
    theirs.wait_for_datanodes()
    theirs.run(
        *theirs.jvm, "org.apache.hadoop.hdfs.tools.DFSAdmin", "-safemode", "wait"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jars", type=Path, help="pyspark/jars of pyspark 2.4.8")
    parser.add_argument("tasks", nargs="*", default=[*TASKS])
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--remote", action="store_true", help="no short-circuit reads")
    args = parser.parse_args()
    rows = [row for task in args.tasks for row in TASKS[task]]
    rounds = range(WARM_UP + args.rounds)
    with ExitStack() as cleanup:
        host = ["--host=elsewhere"] if args.remote else []
        ours = Boomfs(cleanup, 1, 1, "--hdfs-auth=simple", "--plaintext-data", *host)
        theirs = Hdfs(cleanup, args.jars.resolve())
        sides: list[tuple[Processes, str]] = [
            (ours, f"hdfs://{ours.gateways[0]}"),
            (theirs, f"hdfs://{theirs.namenode}"),
        ]
        made = {make.format(n=n) for _, make, _ in rows for n in rounds if make}
        for command in sorted(made):
            for side in sides:
                rate(*side, command)
        restart(ours, theirs)

        table.head("Per second", "boomfs", "HDFS", "Ratio")
        for name, _, command in rows:
            pairs = [one_round(sides, command, n) for n in rounds]
            a, b = (median(side) for side in zip(*pairs[WARM_UP:], strict=True))
            ratios = sorted(x / y for x, y in pairs[WARM_UP:])
            ratio = f"{a / b:.2f} ({ratios[0]:.2f}-{ratios[-1]:.2f})"
            table.row(f"{name}, remote" if args.remote else name, a, b, ratio)
        print(f"gateway peak memory: {ours.memory('gw0', 'VmHWM') >> 20} MiB")


if __name__ == "__main__":
    main()
