"""Benchmarks the HDFS gateway beside HDFS 2.7.3, with the same clients, in turns.

Needs a JDK, `pip install pyspark==4.0.1`, the jars of pyspark 2.4.8, and:

    cargo build --release -p boomfs -p boomfs-benches --bin boomfs --example hdfs_load

Each side has one NameNode and three DataNodes as separate processes. Neither encrypts
file data. The first rounds warm the JVMs up and are not counted.
"""

import argparse
import os
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parent.parent
os.environ.setdefault("BOOMFS", str(ROOT / "target/release/boomfs"))
os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
sys.path += [str(ROOT / "gateway/tests"), str(ROOT / "examples/hadoop")]

import parquet
from clusters import BINARY, Boomfs, Hdfs
from pyspark.sql import SparkSession

LOADS = {"metadata": 20_000, "stream": 1024, "streams": 200}
SPARK_ROWS = 5_000_000
WARM_UP = 2


def spark_rate(url: str) -> dict[str, float]:
    builder = SparkSession.builder.master("local[2]")
    spark = builder.config("spark.ui.showConsoleProgress", "false").getOrCreate()
    start = time.perf_counter()
    totals = parquet.write_and_sum(spark, f"{url}/sales", SPARK_ROWS)
    assert sum(totals.values()) == SPARK_ROWS // 1000 * sum(range(1000))
    return {
        "Spark Parquet, 1,000 rows": SPARK_ROWS / 1000 / (time.perf_counter() - start)
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jars", type=Path, help="pyspark/jars of pyspark 2.4.8")
    parser.add_argument("tasks", nargs="*", default=[*LOADS, "spark"])
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    with ExitStack() as cleanup:
        ours = Boomfs(cleanup, 1, 1, "--hdfs-auth=simple", "--plaintext-data")
        theirs = Hdfs(cleanup, args.jars.resolve())
        urls = [f"hdfs://{ours.gateways[0]}", f"hdfs://{theirs.namenode}"]

        def run(task: str, url: str) -> dict[str, float]:
            if task == "spark":
                return spark_rate(url)
            load = BINARY.parent / "examples/hdfs_load"
            lines = ours.run(load, url, task, str(LOADS[task])).splitlines()
            return {name: float(rate) for name, rate in (x.split("\t") for x in lines)}

        print(f"{'per second, median':28}{'boomfs':>9}{'HDFS':>9}{'ratio':>7}")
        for task in args.tasks:
            rates: dict[str, list[float]] = defaultdict(list)
            for _ in range(WARM_UP + args.rounds):
                for url in urls:
                    os.sync()
                    for name, rate in run(task, url).items():
                        rates[name].append(rate)
            for name, both in rates.items():
                a, b = (median(both[2 * WARM_UP + side :: 2]) for side in (0, 1))
                print(f"{name:28}{a:9.0f}{b:9.0f}{a / b:7.2f}", flush=True)
        status = Path(f"/proc/{ours.running['gw0'].pid}/status").read_text()
        print("gateway peak memory:", status.split("VmHWM:")[1].splitlines()[0].strip())


if __name__ == "__main__":
    main()
