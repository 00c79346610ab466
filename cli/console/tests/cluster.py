"""A mounted cluster of real processes, each serving HTTP on a free loopback port."""

import os
import re
import subprocess
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
BINARY = Path(os.environ.get("BOOMFS", ROOT / "target/debug/boomfs")).resolve()
DEADLINE_SECONDS = 60
ANNOUNCEMENT = re.compile(r"(\S+)\n\w+: (http://[^/]+)\S* \(token in (.+)\)\n")


@dataclass
class Node:
    process: subprocess.Popen[bytes]
    address: str
    url: str
    token: str


class Cluster:
    """One NameNode, three DataNodes and a mount, all removed when `cleanup` closes."""

    def __init__(self, cleanup: ExitStack, block_size: str = "64K") -> None:
        self.cleanup = cleanup
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.environment = os.environ | {
            "XDG_CONFIG_HOME": str(self.directory),
            "XDG_STATE_HOME": str(self.directory),
        }
        self.run(f"namenode format --data nn --block-size {block_size}")
        self.namenode = self.start(
            "namenode --data nn --listen 127.0.0.1:0 --metrics-interval 5",
            f"--metrics-queries={ROOT}/cli/console/prometheus/queries",
        )
        self.find = f"--namenodes {self.namenode.address}"
        self.datanodes = [
            self.start(
                f"datanode --data dn{n} --host host-{n} --capacity 1G {self.find}"
            )
            for n in (1, 2, 3)
        ]
        self.root = self.directory / "mnt"
        cleanup.callback(subprocess.call, ["umount", "-l", self.root])
        self.mount = self.start(f"mount mnt {self.find}")

    def add_partition(self, name: str) -> Node:
        own = f"--data {name} --listen 127.0.0.1:0"
        node = self.start(f"namenode {own} --partition-of {self.namenode.address}")
        self.run(f"partition add /{name} {node.address} {self.find}")
        return node

    def add_leader(self) -> None:
        """Adds a second NameNode to the root partition, and makes it the leader."""
        node = self.start(
            f"namenode --data nn2 --listen 127.0.0.1:0 --join {self.namenode.address}"
        )
        self.run(f"namenode add {node.address} {self.find}")
        self.run(f"namenode transfer 2 {self.find}")

    def run(self, command: str) -> None:
        subprocess.run(
            [BINARY, *command.split()],
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.DEVNULL,
            timeout=DEADLINE_SECONDS,
            check=True,
        )

    def start(self, command: str, *arguments: str) -> Node:
        with tempfile.NamedTemporaryFile() as output:
            process = subprocess.Popen(
                [BINARY, *command.split(), *arguments, "--http=127.0.0.1:0"],
                cwd=self.directory,
                env=self.environment,
                stdout=output,
            )
            self.cleanup.callback(process.wait, DEADLINE_SECONDS)
            self.cleanup.callback(process.kill)
            deadline = time.monotonic() + DEADLINE_SECONDS
            while process.poll() is None and time.monotonic() < deadline:
                if found := ANNOUNCEMENT.search(Path(output.name).read_text()):
                    token = (self.directory / found[3]).read_text().strip()
                    return Node(process, found[1], found[2], token)
                time.sleep(0.05)
        raise RuntimeError(f"boomfs {command} did not become ready")
