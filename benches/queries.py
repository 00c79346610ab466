"""Times metadata queries beside DuckDB, and checks that both give the same rows.

Needs root, FUSE, `pip install duckdb`, and:

    cargo build --release && cargo build --release -p boomfs-benches --examples

The tree is /pN/dN/file-NNNNN.dat with 1,000 sparse files in each directory and
50 owners. One file in each directory is larger than 1,000,000 bytes.
"""

import argparse
import csv
import json
import os
import shutil
import subprocess
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import (
    AbstractContextManager,
    ExitStack,
    closing,
    contextmanager,
    nullcontext,
)
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import IO
from urllib.parse import urlsplit

import duckdb
import table

ROOT = Path(__file__).resolve().parent.parent

# Only directories take part in the recursion, which is the fast way to write it in SQL.
VIEWS = """
CREATE VIEW dir AS WITH RECURSIVE d(Path, Ino) AS (
    SELECT '', 1::BIGINT UNION ALL
    SELECT d.Path || '/' || e.Name, e.Ino FROM d JOIN dentry e ON e.Parent = d.Ino
    WHERE e.Ino IN (SELECT Dir FROM dirstat)) FROM d;
CREATE VIEW file AS SELECT d.Path || '/' || e.Name AS Path, i.*
    FROM inode i JOIN dentry e USING (Ino) JOIN dir d ON d.Ino = e.Parent
    WHERE Kind = 'file';
"""
TABLES = {
    "inode": "? r(Ino, Kind, Uid, Size, Mtime) :- "
    "inode(Ino, Kind, Uid: Uid, Size: Size, Mtime: Mtime);",
    "dentry": "? r(Parent, Name, Ino) :- dentry(Parent, Name, Ino);",
    "dirstat": "? r(Dir) :- dirstat(Dir);",
    "account": "? r(Uid, Name: min<N>) :- sys_user(N, Uid);",
}
LARGEST = "? largest(S, P) :- file(P, _, S), S > 1000000;"
TOP_TEN = "? largest(top<10, [Size, Path]>) :- file(Path, _, Size);"
PER_DIRECTORY = "? r(D, count<N>) :- dentry(D, N, _, _);"
PER_USER = "? r(U, count<I>, sum<S>) :- inode(I, Uid: U, Size: S);"
USAGE = '? r(F, B) :- du("/", Files: F, Bytes: B);'
QUERIES = {
    "large files with paths": (
        [LARGEST],
        "SELECT Size, Path FROM file WHERE Size > 1000000",
    ),
    "top ten by size": (
        [TOP_TEN],
        (
            "SELECT to_json(list(json_array(Size, Path) ORDER BY Size)) "
            "FROM (FROM file ORDER BY Size DESC LIMIT 10)"
        ),
    ),
    "count per directory": (
        [PER_DIRECTORY],
        "SELECT Parent, count(*) FROM dentry GROUP BY 1",
    ),
    "count and sum per user": (
        [PER_USER],
        "SELECT Uid, count(*), sum(Size) FROM inode GROUP BY 1",
    ),
    "the same by name, with `entry`": (
        [
            (
                "? r(U, count<*>, sum<S>) :- "
                "entry(Kind: file, User: U, Size: S, First: true);"
            )
        ],
        (
            "SELECT coalesce(Name, Uid::TEXT), count(*), sum(Size) "
            "FROM file LEFT JOIN account USING (Uid) GROUP BY 1"
        ),
    ),
    "one path": (
        ['? f(I) :- fqpath("/p0/d3/file-00007.dat", I);'],
        "SELECT Ino FROM file WHERE Path = '/p0/d3/file-00007.dat'",
    ),
    "files under a prefix": (
        ['? r(P) :- file(P), starts_with(P, "/p0/d3/");'],
        "SELECT Path FROM file WHERE starts_with(Path, '/p0/d3/')",
    ),
    "ten oldest": (
        ["--sort=T", "--limit=10", "? r(T, P) :- file(P, I), inode(I, Mtime: T);"],
        "SELECT Mtime, Path FROM file ORDER BY 1, 2 LIMIT 10",
    ),
    "suffix of all paths": (
        ['? r(P) :- file(P), ends_with(P, "00007.dat");'],
        "SELECT Path FROM file WHERE ends_with(Path, '00007.dat')",
    ),
    "du of the root": ([USAGE], "SELECT count(*), sum(Size) FROM file"),
}
WATCHED = {
    "names": "? named(D, N) :- dentry(D, N, _, _);",
    "paths": "? file(P, I, S);",
    "per user": PER_USER,
    "du": USAGE,
}


@contextmanager
def running(*command: str | Path) -> Iterator[IO[str]]:
    """The output of a process that is stopped at the end of the block."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        try:
            yield process.stdout
        finally:
            process.terminate()
            process.wait()


class Cluster:
    def __init__(self, build: Path, home: Path) -> None:
        self.build, self.home, self.console = build, home, urlsplit("")
        self.data, self.mount = home / "data", home / "mnt"
        self.cli: list[str | Path] = [
            build / "boomfs",
            "query",
            "--data",
            self.data,
            "--format=csv",
        ]

    @contextmanager
    def up(self, namenodes: int) -> Iterator[None]:
        options = [
            f"--data={self.data}",
            f"--mount={self.mount}",
            f"--namenodes={namenodes}",
        ]
        with running(self.build / "boomfs", "up", *options) as out:
            link = next(line for line in out if line.startswith("console:"))
            token = (self.data / "namenode/http/console.token").read_text().strip()
            url = urlsplit(link.split()[1])
            self.console = url._replace(fragment=f"token={token}")
            yield

    def run(self, *args: str) -> None:
        env = os.environ | {"BOOMFS_DATA": str(self.data)}
        subprocess.check_output([self.build / "boomfs", *args], env=env)

    def query(self, *args: str) -> list[list[str]]:
        text = subprocess.check_output([*self.cli, *args], text=True)
        return list(csv.reader(text.splitlines()))[1:]

    def timing(self, *args: str) -> float:
        """Milliseconds on an open connection, as the prompt reports them."""
        script = f"\\timing\n{args[-1]}\n"
        done = subprocess.run(
            [*self.cli, *args[:-1]],
            input=script,
            text=True,
            capture_output=True,
            check=True,
        )
        return float(done.stderr.split("Time:")[1].split()[0])

    def populate(self, task: str, amount: int | str) -> str:
        (self.home / "boomfs").mkdir(exist_ok=True)
        shutil.copy(self.data / "client.pem", self.home / "boomfs")
        [[leader]] = self.query("? r(A) :- governing([_, N]), namenode(N, Host: A);")
        command = [str(self.build / "examples/populate"), leader, task, str(amount)]
        return subprocess.check_output(
            command, text=True, env=os.environ | {"XDG_CONFIG_HOME": str(self.home)}
        )

    @contextmanager
    def watch(self, query: str) -> Iterator[IO[str]]:
        """The changes of a query."""
        with running(*self.cli, "--changes-only", query) as out:
            out.readline()  # The header is printed once the subscription is ready.
            yield out

    @contextmanager
    def subscriptions(self) -> Iterator[None]:
        with ExitStack() as stack:
            for query in 2 * [LARGEST, TOP_TEN, PER_DIRECTORY, PER_USER, USAGE]:
                out = stack.enter_context(self.watch(query))
                threading.Thread(target=out.read, daemon=True).start()
            yield

    @contextmanager
    def panels(self) -> Iterator[None]:
        """Streams the panels of the console's first page, as a browser does."""
        panels = json.loads((ROOT / "cli/console/assets/panels.json").read_text())
        token = self.console.fragment.removeprefix("token=")
        headers = {
            "Authorization": f"Bearer {token}",
            "Content-Type": "application/json",
        }
        with closing(HTTPConnection(self.console.netloc)) as http:
            http.request(
                "POST",
                "/api/query",
                json.dumps({"queries": panels["overview"]}),
                headers,
            )
            response, stop = http.getresponse(), threading.Event()
            messages: deque[dict[str, object]] = deque()

            def read() -> None:
                while not stop.is_set():
                    messages.append(json.loads(response.readline()))

            reader = threading.Thread(target=read, daemon=True)
            reader.start()
            yield
            stop.set()
            reader.join()
        answered = {message["id"] for message in messages if "columns" in message}
        assert len(answered) == len(panels["overview"]), messages


def milliseconds(work: Callable[[], object]) -> float:
    start = time.perf_counter()
    work()
    return 1000 * (time.perf_counter() - start)


def compare(cluster: Cluster, rounds: int) -> None:
    db = duckdb.connect()
    for name, query in TABLES.items():
        with tempfile.NamedTemporaryFile(suffix=".csv") as dump:
            subprocess.run([*cluster.cli, query], stdout=dump, check=True)
            db.execute(f"CREATE TABLE {name} AS FROM read_csv(?)", [dump.name])
    db.execute(VIEWS + "SET threads = 1; SET enable_progress_bar = false;")

    def fetch(sql: str) -> list[tuple[object, ...]]:
        return db.execute(sql).fetchall()

    table.head("Milliseconds", "boomfs", "DuckDB")
    for name, (args, sql) in QUERIES.items():
        rows = sorted(cluster.query(*args))
        assert rows == sorted([str(cell) for cell in row] for row in fetch(sql)), name
        pairs = [
            (
                cluster.timing(*args),
                milliseconds(partial(fetch, sql)),
            )
            for _ in range(rounds)
        ]
        ours, theirs = (median(times) for times in zip(*pairs, strict=True))
        table.row(name, ours, theirs)


def in_snapshot(cluster: Cluster, rounds: int) -> None:
    """The queries on a snapshot of the root, after a change of one file in a hundred."""
    expected = {name: cluster.query(*args) for name, (args, _) in QUERIES.items()}
    cluster.run("snapshot", "create", "/", "bench")
    try:
        for [path] in cluster.query("? r(P) :- file(P, I), I % 100 == 0;"):
            os.chmod(f"{cluster.mount}{path}", 0o640)
        table.head("Milliseconds", "Live", "`--at`", "Ratio")
        for name, (args, _) in QUERIES.items():
            past = ["--at=/.snapshot/bench", *args]
            assert sorted(cluster.query(*past)) == sorted(expected[name]), name
            pairs = [
                (cluster.timing(*args), cluster.timing(*past)) for _ in range(rounds)
            ]
            live, then = (median(times) for times in zip(*pairs, strict=True))
            table.row(name, live, then, then / live)
    finally:
        cluster.run("snapshot", "delete", "/", "bench")


def usage_after_moves(cluster: Cluster, rounds: int) -> None:
    """The first `du` after each move of a project directory, which has 100,000 files."""
    expected, times = cluster.query(USAGE), []
    source, target = cluster.mount / "p0", cluster.mount / "p1/d0/moved"
    for _ in range(2 * rounds):
        source.rename(target)
        times.append(cluster.timing(USAGE))
        assert cluster.query(USAGE) == expected
        source, target = target, source
    table.row("du after a move", median(times), "")


def latency(cluster: Cluster) -> None:
    """From the start of a create in an existing directory to the subscriber's line."""
    for name, query in WATCHED.items():
        times = []
        with cluster.watch(query) as out:
            for _ in range(31):
                time.sleep(0.013)
                start = time.perf_counter()
                os.mknod(cluster.mount / f"p0/d0/new-{time.time_ns()}")
                next(line for line in out if line.startswith("added"))
                times.append(1000 * (time.perf_counter() - start))
        table.row(f"create to subscriber, {name}", median(times), "")


def overhead(cluster: Cluster, rounds: int) -> None:
    observers: dict[str, Callable[[], AbstractContextManager[None]]] = {
        "no observer": nullcontext,
        "console": cluster.panels,
        "ten subscriptions": cluster.subscriptions,
    }
    rates: dict[str, list[int]] = {name: [] for name in observers}
    for _ in range(rounds):
        for name, observer in observers.items():
            with observer():
                rates[name].append(int(cluster.populate("churn", 2)))
    table.head("Other client", "Commands/s", "Ratio")
    for name, runs in rates.items():
        # Comparing within a round cancels drift in the machine's speed.
        ratios = [a / b for a, b in zip(runs, rates["no observer"], strict=True)]
        table.row(
            name, f"{median(runs):,.0f} ({min(runs):,}-{max(runs):,})", median(ratios)
        )


def paired(name: str, rounds: int, rate: Callable[[bool], float]) -> None:
    """A rate with and without a feature, in alternating order."""
    rates: dict[bool, list[float]] = {True: [], False: []}
    for number in range(rounds):
        for is_on in [number % 2 == 0, number % 2 == 1]:
            rates[is_on].append(rate(is_on))
    ratios = [a / b for a, b in zip(rates[True], rates[False], strict=True)]
    on, off = (f"{median(runs):,.0f}" for runs in rates.values())
    table.row(name, on, off, median(ratios))


def recording_cost(cluster: Cluster, rounds: int) -> None:
    """What the change log costs."""

    def chmod(is_logged: bool) -> float:
        action = "enable" if is_logged else "disable"
        cluster.run("changes", action)
        return float(cluster.populate("chmod", "0-20"))

    table.head("Per second", "Recorded", "Not recorded", "Ratio")
    # `populate chmod` changes directories below the root.
    names = [f"d{number}" for number in range(20)]
    for name in names:
        (cluster.mount / "p0" / name).rename(cluster.mount / name)
    paired("chmod, in the change log", 6 * rounds, chmod)
    for name in names:
        (cluster.mount / name).rename(cluster.mount / "p0" / name)
    cluster.run("changes", "disable")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", type=int)
    parser.add_argument("--namenodes", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--live", action="store_true", help="also measure writes")
    parser.add_argument("--keep", type=Path, help="keep and reuse the cluster here")
    parser.add_argument("--build", type=Path, default=ROOT / "target/release")
    args = parser.parse_args()
    print(f"{args.files} files, {os.cpu_count()} cores, DuckDB {duckdb.__version__}")
    with tempfile.TemporaryDirectory() as scratch:
        cluster = Cluster(args.build, args.keep or Path(scratch))
        cluster.home.mkdir(exist_ok=True)
        if not cluster.data.exists():
            with cluster.up(args.namenodes):
                cluster.populate("tree", args.files)
        with cluster.up(args.namenodes):
            ballot = cluster.query("? governing(B);")
            compare(cluster, args.rounds)
            if (cluster.mount / "p1").exists():
                usage_after_moves(cluster, args.rounds)
            if args.live:
                latency(cluster)
            in_snapshot(cluster, args.rounds)
            if args.live:
                overhead(cluster, args.rounds)
                recording_cost(cluster, args.rounds)
            print("election:", cluster.query("? governing(B);") != ballot)


if __name__ == "__main__":
    main()
