"""Spark and MapReduce jobs, for `.ci/long hadoop`. They need root, a JDK and pyspark 4.3."""

import json
import os
import sys
import threading
import unittest
from contextlib import ExitStack
from pathlib import Path

from clusters import BINARY, ROOT, Boomfs, wait_for
from pyspark.sql import SparkSession

sys.path.append(str(ROOT / "examples/hadoop"))
import parquet
import streaming_word_count


class Jobs(unittest.TestCase):
    """Three NameNodes and three gateways, with token authentication."""

    cluster: Boomfs
    mount: Path
    spark: SparkSession

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = Boomfs(cls.enterClassContext(ExitStack()), 3, 3)
        cls.mount = cls.cluster.mount()
        os.environ["HADOOP_CONF_DIR"] = str(cls.cluster.directory / "conf")
        os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
        cls.spark = (
            SparkSession.builder.master("local[2]")
            .config("spark.ui.enabled", "false")
            .config("spark.ui.showConsoleProgress", "false")
            .getOrCreate()
        )
        cls.addClassCleanup(cls.spark.stop)
        cls.spark.sparkContext.setLogLevel("ERROR")

    def kill_and_restart(self, number: int) -> None:
        """Kills the leader, a DataNode and a gateway."""
        cluster = self.cluster
        status = json.loads(cluster.run(BINARY, "status", "--json", cluster.find))
        [leader] = [n for n in status["namenodes"] if n["node"] == status["leader"]]
        names = [f"nn{cluster.namenodes.index(leader['addr'])}"]
        names += [f"dn{number}", f"gw{number}"]
        for name in names:
            cluster.kill(name)
        for name in names:
            cluster.start(name)

    def test_parquet_while_nodes_are_killed(self) -> None:
        rows, table = 1_600_000, self.mount / "sales"
        killed_during_write: list[bool] = []

        def inject_faults() -> None:
            pattern = "_temporary/**/*.parquet"
            wait_for("the first file", lambda: next(table.glob(pattern), None))
            for number in range(2):
                killed_during_write.append(not (table / "_SUCCESS").exists())
                self.kill_and_restart(number)

        faults = threading.Thread(target=inject_faults)
        faults.start()
        totals = parquet.write_and_sum(self.spark, "hdfs://boomfs/sales", rows)
        faults.join()
        expected = {r: sum(n % 1000 for n in range(r, rows, 8)) for r in range(8)}
        self.assertEqual(totals, expected)
        self.assertEqual((len(killed_during_write), killed_during_write[0]), (2, True))
        self.assertEqual(len(list(table.glob("region=*/*.parquet"))), 32)

    def test_streaming_reads_files_from_the_mount_and_resumes(self) -> None:
        inbox = self.mount / "inbox"
        inbox.mkdir()
        reports: list[dict[str, int]] = []
        for batches, text in enumerate(["to be or not to be", "be quick"], 1):
            name = f"file-{batches}"
            query = streaming_word_count.start(
                self.spark, "/inbox", "/checkpoint", reports.append
            )
            (inbox / ".new").write_text(text)
            (inbox / ".new").rename(inbox / name)
            wait_for(name, lambda n=batches: len(reports) >= n)
            query.processAllAvailable()
            query.stop()
        self.assertEqual(reports[-1], {"to": 2, "be": 3, "or": 1, "not": 1, "quick": 1})

    def test_mapreduce_word_count(self) -> None:
        (self.mount / "books").mkdir()
        (self.mount / "books/a").write_text("red green red\n" * 1000)
        (self.mount / "books/b").write_text("blue green\n")
        self.cluster.java(ROOT / "examples/hadoop/WordCount.java", "/books", "/counts")
        counts = (self.mount / "counts/part-r-00000").read_text()
        self.assertEqual(counts, "blue\t1\ngreen\t1001\nred\t2000\n")
