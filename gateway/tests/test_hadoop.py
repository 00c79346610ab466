"""Tests with Hadoop's Java client. They need root, a JDK and pyspark 4.3.

`python3 test_hadoop.py JARS` records transcript.txt on the HDFS in a directory of jars.
"""

import re
import sys
import unittest
from contextlib import ExitStack
from pathlib import Path

from clusters import BINARY, Boomfs, Hdfs, Processes

HERE = Path(__file__).resolve().parent

# The calls for which boomfs differs from HDFS 2.7.3, and its results. See docs/using/HDFS.md.
NOT_DIRECTORY = "org.apache.hadoop.fs.ParentNotDirectoryException"
DIFFERENCES = {
    "mkdirs file/a/b": NOT_DIRECTORY,
    "create file/below": NOT_DIRECTORY,
    "mkdirs file/below/a/b": NOT_DIRECTORY,
    "mkdirs missing/below/a/b": NOT_DIRECTORY,
    "rename a b/new null": "false a,b,empty,full",
    "close deleted": "remote java.io.FileNotFoundException",
}


def transcript(cluster: Processes) -> str:
    cluster.java(HERE / "Transcript.java", HERE / "commands.txt", "transcript.txt")
    return (cluster.directory / "transcript.txt").read_text()


class SameAsHdfs(unittest.TestCase):
    maxDiff = None

    def test_shell_commands_and_api_calls(self) -> None:
        expected = (HERE / "transcript.txt").read_text()
        for call, result in DIFFERENCES.items():
            expected = re.sub(f"(?m)^{call} -> .*", f"{call} -> {result}", expected)
        with ExitStack() as cleanup:
            cluster = Boomfs(cleanup, 1, 2, "--hdfs-auth=simple")
            self.assertEqual(expected, transcript(cluster))


class NewerCalls(unittest.TestCase):
    def test_policies_listings_trash_and_snapshots(self) -> None:
        with ExitStack() as cleanup:
            options = ["--hdfs-auth=simple", "--webhdfs=127.0.0.1:0"]
            cluster = Boomfs(cleanup, 1, 1, *options)
            ssd = ["--data=ssd", "--listen=127.0.0.1:0", "--class=ssd", cluster.find]
            cluster.start("ssd", BINARY, "datanode", *ssd)
            web = cluster.announced("gw0", "webhdfs").split("/")[2]
            self.assertEqual(cluster.java(HERE / "Calls.java", web), "done\n")


if __name__ == "__main__":
    with ExitStack() as stack:
        hdfs = Hdfs(stack, Path(sys.argv[1]).resolve())
        (HERE / "transcript.txt").write_text(transcript(hdfs))
