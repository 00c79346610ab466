"""Links, users, tokens, handles, quotas and open files, with Hadoop's Java client."""

import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from clusters import BINARY, Boomfs, wait_for

PROGRAM = Path(__file__).resolve().parent / "Deployment.java"


class Deployment(unittest.TestCase):
    def test_with_claimed_names(self) -> None:
        cluster = Boomfs(self.enterContext(ExitStack()), 1, 1, "--hdfs-auth=simple")
        mount = cluster.mount()
        for name in ["shared", "project", "part"]:
            (mount / name).mkdir(0o755)
        cluster.add_partition("/part")
        (mount / "shared/table").write_text("data")
        (mount / "project/dir").symlink_to("../shared")
        (mount / "project/file").symlink_to("/shared/table")
        for command in [
            "add-group supergroup --gid 4000",
            "add admin --uid 4001 --groups 4000",
            "add hive --uid 4002",
            "proxy hive --users nobody",
        ]:
            cluster.run(BINARY, "account", *command.split(), cluster.find)
        cases = ["links", "users", "handles", "quotas", "times", "safeMode", "readers"]
        cluster.java(PROGRAM, *cases, "overwrites")
        for n in range(3):
            cluster.kill(f"dn{n}")
        query = [BINARY, "query", "? missing(_);", "--format=csv", cluster.find]
        wait_for("missing blocks", lambda: cluster.run(*query).count("\n") > 1)
        cluster.java(PROGRAM, "corruptFiles")

    def test_tokens_and_restarts_of_the_only_gateway(self) -> None:
        cluster = Boomfs(self.enterContext(ExitStack()), 1, 1)
        lines = cluster.directory / "lines"
        with ThreadPoolExecutor() as pool:
            program = pool.submit(cluster.java, PROGRAM, "tokens", "openFiles")

            def progress() -> None:
                goal = lines.stat().st_size + 2 if lines.exists() else 2
                wait_for(
                    "a flush",
                    lambda: (
                        program.done()
                        or (lines.exists() and lines.stat().st_size > goal)
                    ),
                )

            progress()
            for _ in range(7):
                cluster.running["gw0"].terminate()
                cluster.running["gw0"].wait()
                cluster.start("gw0")
                progress()
            (cluster.directory / "stop").touch()
            program.result()
