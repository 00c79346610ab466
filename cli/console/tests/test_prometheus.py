"""Checks the metrics of every role, and the alert rules, with promtool."""

import re
import subprocess
import time
import unittest
from contextlib import ExitStack
from urllib.request import ProxyHandler, Request, build_opener

from cluster import DEADLINE_SECONDS, ROOT, Cluster, Node

RULES = ROOT / "cli/console/prometheus"


def scrape(node: Node) -> str:
    request = Request(
        f"{node.url}/metrics", headers={"Authorization": f"Bearer {node.token}"}
    )
    with build_opener(ProxyHandler({})).open(request, timeout=DEADLINE_SECONDS) as body:
        return str(body.read(), "utf-8")


class PrometheusTest(unittest.TestCase):
    def promtool(self, *arguments: str, stdin: str = "") -> None:
        ran = subprocess.run(
            ["promtool", *arguments],
            input=stdin,
            cwd=RULES,
            text=True,
            capture_output=True,
            timeout=DEADLINE_SECONDS,
            check=False,
        )
        self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)

    def await_series(self, cluster: Cluster, line: str) -> None:
        deadline = time.monotonic() + DEADLINE_SECONDS
        while line not in (text := scrape(cluster.namenode)):
            self.assertLess(time.monotonic(), deadline, f"{line} is not in:\n{text}")
            time.sleep(0.2)

    def test_alerts_are_valid_and_fire(self) -> None:
        self.promtool("check", "rules", "alerts.yml")
        self.promtool("test", "rules", "alerts_test.yml")

    def test_metrics_are_valid_and_cover_the_alerts(self) -> None:
        cluster = Cluster(self.enterContext(ExitStack()))
        (cluster.root / "file").write_bytes(b"12345")
        self.await_series(cluster, 'boomfs_query_user_bytes{uid="0"} 5')
        cluster.add_partition("p")
        (cluster.root / "p/file").write_bytes(b"123")
        self.await_series(cluster, 'boomfs_query_user_bytes{partition="/p",uid="0"} 3')

        observer = cluster.start(f"observer {cluster.find}")
        cluster.run(f"view create usage_per_user {cluster.find}")

        exported: set[str] = set()
        for node in (cluster.namenode, cluster.datanodes[0], cluster.mount, observer):
            text = scrape(node)
            self.promtool("check", "metrics", stdin=text)
            exported.update(re.findall(r"^\w+", text, re.MULTILINE))
        used = set(re.findall(r"boomfs_\w+", (RULES / "alerts.yml").read_text()))
        self.assertEqual(used - exported, set())
