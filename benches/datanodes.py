"""Measures what DataNodes cost a NameNode: heartbeats, connections and block placement.

Needs FUSE and `cargo build --release`. Every DataNode is a process.
"""

import argparse
import os
import sys
import time
from contextlib import ExitStack
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "gateway/tests"))

import table
from clusters import Processes

IDLE_SECONDS = 10
FILES = 300


class Cluster(Processes):
    """One NameNode and a mount, without DataNodes at first."""

    def __init__(self, cleanup: ExitStack, binary: Path) -> None:
        super().__init__(cleanup)
        self.binary, self.datanodes = binary, 0
        namenode = self.address()
        self.find = f"--namenodes={namenode}"
        self.run(binary, "namenode", "format", "--data=nn")
        self.start("nn", binary, "namenode", "--data=nn", f"--listen={namenode}")
        self.mount = self.directory / "mnt"
        self.mount.mkdir()
        self.start("mount", binary, "mount", self.mount, self.find)
        cleanup.callback(self.run, "umount", "-l", self.mount)
        # A thousand DataNodes have no room for the huge pages of their start.
        self.environment["MIMALLOC_ALLOW_THP"] = "0"

    def grow(self, datanodes: int) -> None:
        """Adds DataNodes, each on its own host and twenty to a rack."""
        for n in range(self.datanodes, datanodes):
            site = [f"--host=h{n}", f"--rack=r{n // 20}"]
            own = [f"--data=dn{n}", "--listen=127.0.0.1:0", *site]
            self.start(f"dn{n}", self.binary, "datanode", self.find, *own)
        self.datanodes = datanodes

    def idle_share(self) -> float:
        """The share of a core that the idle NameNode uses."""
        before = self.cpu_seconds("nn")
        time.sleep(IDLE_SECONDS)
        return (self.cpu_seconds("nn") - before) / IDLE_SECONDS

    def cpu_per_file(self, idle_share: float) -> float:
        """The NameNode's CPU seconds for one synced file with one block."""
        start, before = time.perf_counter(), self.cpu_seconds("nn")
        for n in range(FILES):
            with (self.mount / f"{self.datanodes}-{n}").open("wb", buffering=0) as file:
                file.write(b"x")
                os.fsync(file.fileno())
        idle = idle_share * (time.perf_counter() - start)
        return (self.cpu_seconds("nn") - before - idle) / FILES


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("datanodes", type=int, nargs="+", help="in ascending order")
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/boomfs")
    args = parser.parse_args()
    table.head("DataNodes", "Idle, % of a core", "MiB", "CPU ms per file")
    with ExitStack() as cleanup:
        cluster = Cluster(cleanup, args.binary.resolve())
        for datanodes in args.datanodes:
            cluster.grow(datanodes)
            time.sleep(IDLE_SECONDS)
            idle, resident = cluster.idle_share(), cluster.memory("nn") / 2**20
            per_file = 1000 * cluster.cpu_per_file(idle)
            table.row(datanodes, 100 * idle, resident, per_file)


if __name__ == "__main__":
    main()
