#!/usr/bin/env python3
"""Times the word count on three `boomfs olg serve` processes, with each coordination.

Two mappers get all lines at once. The time ends when the reducer has printed the right
totals. Each figure is the median of several runs, which alternate between the variants.
"""

import argparse
import collections
import contextlib
import json
import random
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import table

PROGRAM = Path(__file__).resolve().parent.parent / "examples/word_count/count.olg"
VARIANTS = {
    "None": None,
    "Sealing": ["--producers", "a,b", "--close", "end.Batch"],
    "Ordering": ["--order", "--sequencer", "r"],
}
MAPPERS = ["a", "b"]
DEADLINE_SECONDS = 600


def start(
    stack: contextlib.ExitStack, boomfs: str, directory: str, name: str
) -> subprocess.Popen[str]:
    options = ["--node", name, "--peers", "peers", "--data", name]
    node = subprocess.Popen(
        [boomfs, "olg", "serve", "p.olg", *options],
        cwd=directory,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    stack.enter_context(node)
    stack.callback(node.kill)
    deadline = threading.Timer(DEADLINE_SECONDS, node.kill)
    deadline.start()
    stack.callback(deadline.cancel)
    assert node.stdout and "ready" in node.stdout.readline()
    return node


def feed(node: subprocess.Popen[str], text: str) -> None:
    assert node.stdin
    node.stdin.write(text)
    node.stdin.flush()


def measure(boomfs: str, program: str, lines: int, width: int) -> float:
    draw = random.Random(0)
    text = [[f"w{draw.randrange(500)}" for _ in range(width)] for _ in range(lines)]
    expected = collections.Counter(word for line in text for word in line)
    inputs = []
    for at, name in enumerate(MAPPERS):
        events = [("line", [name, 1, n, text[n]]) for n in range(at, lines, 2)]
        events.append(("end", [name, 1]))
        objects = ({"relation": event, "values": row} for event, row in events)
        inputs.append("".join(json.dumps(one) + "\n" for one in objects))
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        Path(directory, "p.olg").write_text(program)
        with Path(directory, "peers").open("w") as peers:
            for name in [*MAPPERS, "r"]:
                port = stack.enter_context(socket.socket())
                port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                port.bind(("127.0.0.1", 0))
                print(name, f"127.0.0.1:{port.getsockname()[1]}", file=peers)
        reducer, *mappers = (
            start(stack, boomfs, directory, n) for n in ["r", *MAPPERS]
        )
        time.sleep(0.3)
        began = time.monotonic()
        for mapper, own in zip(mappers, inputs, strict=True):
            threading.Thread(target=feed, args=(mapper, own)).start()
        # Without sealing, the first mapper's report can be incomplete.
        assert reducer.stdout
        for line in reducer.stdout:
            _, word, count = json.loads(line)["values"]
            if expected[word] == count:
                del expected[word]
            if not expected:
                return time.monotonic() - began
    raise RuntimeError("the reducer did not print the right totals")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("boomfs", type=lambda path: str(Path(path).resolve()))
    parser.add_argument("--runs", type=int, default=3)
    args = parser.parse_args()
    programs = [
        PROGRAM.read_text()
        if options is None
        else subprocess.check_output(
            [args.boomfs, "olg", "coordinate", PROGRAM, *options],
            stderr=subprocess.DEVNULL,
            text=True,
        )
        for options in VARIANTS.values()
    ]
    table.head("Seconds", *VARIANTS)
    for lines, width in [(2, 10), (2_000, 10), (20_000, 10), (200, 1_000)]:
        runs = [
            [measure(args.boomfs, program, lines, width) for program in programs]
            for _ in range(args.runs)
        ]
        medians = (statistics.median(times) for times in zip(*runs, strict=True))
        table.row(f"{lines:,} lines of {width:,} words", *medians)


if __name__ == "__main__":
    main()
