"""Reads of replicas on the gateway's machine."""

import os
import random
import re
import unittest
from contextlib import ExitStack

import requests
from clusters import Boomfs, wait_for

DATA = random.Random(1).randbytes(3 << 20)


class ShortCircuit(unittest.TestCase):
    def setUp(self) -> None:
        options = ["--hdfs-auth=simple", "--webhdfs=127.0.0.1:0", "--http=127.0.0.1:0"]
        self.cluster = Boomfs(self.enterContext(ExitStack()), 1, 1, *options)
        self.url = self.cluster.announced("gw0", "webhdfs").removesuffix("/webhdfs/v1")
        self.url += "/webhdfs/v1/file?user.name=root&op="
        self.assertTrue(requests.put(self.url + "CREATE", DATA, timeout=60).ok)
        files = self.cluster.directory.glob("dn?/blocks/**/*")
        self.replicas = [file for file in files if file.is_file()]
        self.assertEqual(len(self.replicas), 3)
        wait_for("the list of DataNodes", lambda: self.read() == len(DATA))

    def read(self) -> int:
        """Checks the file's contents, and returns the bytes read by short circuit."""
        before = self.counter()
        self.assertEqual(requests.get(self.url + "OPEN", timeout=60).content, DATA)
        return self.counter() - before

    def counter(self) -> int:
        bearer = (self.cluster.directory / "boomfs/http/metrics.token").read_text()
        headers = {"Authorization": f"Bearer {bearer.strip()}"}
        url = self.cluster.announced("gw0", "metrics")
        text = requests.get(url, headers=headers, timeout=60).text
        [count] = re.findall(r"gateway_short_circuit_bytes_total\{.*\} (\S+)", text)
        return int(float(count))

    def test_a_corrupt_replica_is_never_served_and_is_marked_bad(self) -> None:
        # The gateway always reads the same one of them.
        for replica in self.replicas:
            with replica.open("r+b", buffering=0) as file:
                place = file.seek(-1000, os.SEEK_END)
                os.pwrite(file.fileno(), b"rot", place)
                self.read()
                os.pwrite(file.fileno(), DATA[-1000:], place)
        logs = list(self.cluster.directory.glob("dn?.log"))
        wait_for("a mark", lambda: any("marked bad" in log.read_text() for log in logs))

    def test_only_a_regular_file_is_opened(self) -> None:
        # The DataNodes keep their descriptors of the files.
        link, fifo, missing = self.replicas
        link.symlink_to(link.rename(link.with_name("moved")))
        fifo.unlink()
        os.mkfifo(fifo)
        missing.unlink()
        for _ in range(12):
            self.assertEqual(self.read(), 0)
