"""Measures aggregate reads of one file before and after the hot-file policy acts.

Needs root and tc. Six DataNodes each get a limited outgoing bandwidth, so it runs in its
own network namespace:

    unshare --net python3 benches/hot_files.py

It exits with code 1 if the policy gains less than a factor of 1.5.
"""

import argparse
import json
import os
import random
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
os.environ.setdefault("BOOMFS", str(ROOT / "target/release/boomfs"))
sys.path.append(str(ROOT / "gateway/tests"))

from clusters import BINARY, Boomfs, wait_for

MIB = 1 << 20
DATANODES = 6
# Small enough that no read waits for the client's timeout at a saturated DataNode.
FILE_BYTES = MIB
# Starting a client costs more CPU time than a read.
READS_PER_PROCESS = 20
WARM_UP_SECONDS = 5


def limit_bandwidth(cluster: Boomfs, rate: int) -> None:
    """Shapes the packets that each DataNode sends from its listening port."""
    status = json.loads(cluster.run(BINARY, "status", "--json", cluster.find))
    commands = ["qdisc add dev lo root handle 1: htb"]
    for n, node in enumerate(status["datanodes"], start=1):
        port = node["addr"].rpartition(":")[2]
        commands += [
            f"class add dev lo parent 1: classid 1:{n} htb rate {rate}bps burst 128k",
            f"filter add dev lo parent 1: u32 match ip sport {port} 0xffff flowid 1:{n}",
        ]
    for command in commands:
        cluster.run("tc", *command.split())


def has_replicas(cluster: Boomfs, count: int) -> bool:
    query = f"? replicas(_, {count}, {count});"
    return bool(cluster.run(BINARY, "query", "--json", cluster.find, query))


class Readers:
    """Clients that each read the whole file again and again, and verify it."""

    def __init__(self, cluster: Boomfs, contents: bytes, count: int) -> None:
        self.cluster, self.contents = cluster, contents
        self.finished: list[float] = []
        self.stopping = threading.Event()
        pool = cluster.cleanup.enter_context(ThreadPoolExecutor(count))
        cluster.cleanup.callback(self.stopping.set)
        self.clients = [pool.submit(self.read) for _ in range(count)]

    def read(self) -> None:
        command: list[str | Path] = [BINARY, "fs", self.cluster.find, "cat"]
        command += ["/hot"] * READS_PER_PROCESS
        while not self.stopping.is_set():
            with subprocess.Popen(
                command, stdout=subprocess.PIPE, env=self.cluster.environment
            ) as client:
                assert client.stdout
                for _ in range(READS_PER_PROCESS):
                    if client.stdout.read(len(self.contents)) != self.contents:
                        raise RuntimeError("a client failed or read wrong data")
                    self.finished.append(time.monotonic())

    def measure(self, seconds: float) -> float:
        """MiB per second, from all clients together."""
        start = time.monotonic() + WARM_UP_SECONDS
        time.sleep(WARM_UP_SECONDS + seconds)
        reads = sum(start <= at < start + seconds for at in self.finished)
        return reads * len(self.contents) / MIB / seconds

    def stop(self) -> None:
        self.stopping.set()
        for client in self.clients:
            client.result()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=float, default=4, help="MiB/s per DataNode")
    parser.add_argument("--readers", type=int, default=24)
    parser.add_argument("--seconds", type=float, default=30, help="of each phase")
    args = parser.parse_args()
    if [name for _, name in socket.if_nameindex() if name.startswith(("e", "w"))]:
        sys.exit("run this in its own network namespace, with `unshare --net`")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with ExitStack() as cleanup:
        cluster = Boomfs(cleanup, 1, 0)
        for n in range(3, DATANODES):
            cluster.start(f"dn{n}", BINARY, "datanode", cluster.find, f"--data=dn{n}")
        contents = random.Random(1).randbytes(FILE_BYTES)
        (cluster.directory / "hot").write_bytes(contents)
        cluster.run(BINARY, "fs", cluster.find, "put", "hot", "/hot")
        limit_bandwidth(cluster, int(args.rate * MIB))

        readers = Readers(cluster, contents, args.readers)
        before = readers.measure(args.seconds)
        print(f"3 replicas, no policy: {before:.1f} MiB/s", flush=True)
        policy = ROOT / "examples/policies/hot_files.olg"
        cluster.run(BINARY, "policy", "add", policy, cluster.find)
        start = time.monotonic()
        wait_for("six replicas", lambda: has_replicas(cluster, 6))
        print(f"6 replicas after {time.monotonic() - start:.0f} s", flush=True)
        after = readers.measure(args.seconds)
        print(f"with the policy: {after:.1f} MiB/s, {after / before:.2f} times as much")

        readers.stop()
        start = time.monotonic()
        wait_for("three replicas", lambda: has_replicas(cluster, 3))
        print(f"3 replicas again {time.monotonic() - start:.0f} s after the last read")
    sys.exit(after < 1.5 * before)


if __name__ == "__main__":
    main()
