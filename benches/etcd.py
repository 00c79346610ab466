"""Kills the leader of three etcd members with default settings, and times the next write.

Needs root and Debian's etcd-server. The members run on the loopback interface of a new
network namespace, without TLS.
"""

import argparse
import http.client
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, closing, suppress
from typing import Any

import table

MEMBERS = range(3)
WRITERS = 4
# A write that a follower has forwarded to a dead leader would wait for seconds.
WRITE_TIMEOUT = 0.05
DEADLINE = 30
FAILURES = (OSError, http.client.HTTPException)


def call(member: int, path: str, body: dict[str, str], timeout: float) -> Any:
    address = ("127.0.0.1", 2000 + member)
    with closing(http.client.HTTPConnection(*address, timeout=timeout)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response = connection.getresponse()
        if response.status != 200:
            raise http.client.HTTPException(response.reason)
        return json.load(response)


def start(directory: str, member: int) -> subprocess.Popen[bytes]:
    client, peer = (f"http://127.0.0.1:{base + member}" for base in (2000, 3000))
    cluster = ",".join(f"m{n}=http://127.0.0.1:{3000 + n}" for n in MEMBERS)
    command = f"""etcd --name m{member} --initial-cluster {cluster}
        --listen-client-urls {client} --advertise-client-urls {client}
        --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"""
    return subprocess.Popen(command.split(), cwd=directory, stderr=subprocess.DEVNULL)


def leader() -> int:
    """Waits until all members name the same leader."""
    deadline = time.monotonic() + DEADLINE
    while time.monotonic() < deadline:
        with suppress(*FAILURES, ValueError):
            states = [call(member, "maintenance/status", {}, 1) for member in MEMBERS]
            (named,) = {state.get("leader") for state in states}
            return [state["header"]["member_id"] for state in states].index(named)
        time.sleep(0.05)
    sys.exit(f"etcd has elected no leader within {DEADLINE} s")


def next_write(members: list[int]) -> float:
    """The time of the first acknowledgment."""
    times: list[float] = []
    deadline = time.monotonic() + DEADLINE

    def write(number: int) -> None:
        time.sleep(WRITE_TIMEOUT * number / WRITERS)
        while not times and time.monotonic() < deadline:
            with suppress(*FAILURES):
                pair = {"key": "YQ==", "value": "Yg=="}
                call(members[number % len(members)], "kv/put", pair, WRITE_TIMEOUT)
                times.append(time.monotonic())
            time.sleep(0.005)

    threads = [threading.Thread(target=write, args=(n,)) for n in range(WRITERS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return min(times) if times else sys.exit(f"no write within {DEADLINE} s")


def measure(rounds: int) -> list[float]:
    times_ms = []
    with ExitStack() as cleanup:
        directory = cleanup.enter_context(tempfile.TemporaryDirectory())

        def started(member: int) -> subprocess.Popen[bytes]:
            process = cleanup.enter_context(start(directory, member))
            cleanup.callback(process.kill)
            return process

        processes = [started(member) for member in MEMBERS]
        for _ in range(rounds):
            leader()
            time.sleep(random.uniform(0.1, 1))
            victim = leader()
            killed = time.monotonic()
            processes[victim].kill()
            processes[victim].wait()
            acknowledged = next_write([n for n in MEMBERS if n != victim])
            times_ms.append((acknowledged - killed) * 1e3)
            processes[victim] = started(victim)
    return times_ms


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.isolated:
        again = [sys.executable, *sys.argv, "--isolated"]
        os.execvp("unshare", ["unshare", "--net", *again])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    version = subprocess.check_output(["etcd", "--version"], text=True).split()[2]
    times_ms = measure(args.rounds)
    table.head("Peer", "Median, ms", "Maximum")
    name = f"etcd {version}, leader killed {args.rounds} times"
    table.row(name, statistics.median(times_ms), max(times_ms))


if __name__ == "__main__":
    main()
