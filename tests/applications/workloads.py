"""Real programs on a mount, for tests/system/applications.rs.

usage: workloads.py run|verify NAME STATE DIR [DIR]

`run` works in DIR until STATE/stop exists, and prints a line for each round. The second round waits for
STATE/start. It keeps what the result must be in STATE, which is on a local disk.
`verify` compares the two. A second DIR is the same directory on another mount.
"""

import fcntl
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path


def sh(script: str) -> str:
    """Runs a script in the working directory, and returns its output."""
    done = subprocess.run(
        ["sh", "-euc", script], stdout=subprocess.PIPE, text=True, check=False
    )
    if done.returncode:
        sys.exit(f"exit code {done.returncode} from {script}: {done.stdout}")
    return done.stdout.strip()


def expect(found: object, expected: object) -> None:
    if found != expected:
        sys.exit(f"expected {expected!r}, found {found!r}")


def change_tree(top: Path, seed: int) -> None:
    """Writes and removes a few files."""
    draw = random.Random(seed)
    for _ in range(12):
        path = top / f"d{draw.randrange(5)}" / f"f{draw.randrange(20)}"
        path.parent.mkdir(parents=True, exist_ok=True)
        if draw.randrange(5):
            path.write_bytes(draw.randbytes(draw.choice([10, 5_000, 150_000])))
        else:
            path.unlink(missing_ok=True)


class Workload:
    def __init__(self, state: Path, dirs: list[Path]) -> None:
        self.state, self.dirs = state, dirs

    def rounds(self) -> Iterator[int]:
        number = 0
        while not (self.state / "stop").exists():
            number += 1
            yield number
            (self.state / "rounds").write_text(str(number))
            print("round", number, flush=True)
            time.sleep(0.5)
            # The others may still be setting up.
            while not (self.state / "start").exists():
                time.sleep(0.5)

    def completed(self) -> int:
        return int((self.state / "rounds").read_text())

    def run(self) -> None:
        raise NotImplementedError

    def verify(self) -> None:
        raise NotImplementedError


class Postgres(Workload):
    """Transactions in one database and repeated bulk loads in another. It ends without a checkpoint."""

    # A tenth of pgbench's smallest scale.
    ACCOUNTS = """insert into pgbench_branches values (1, 0);
        insert into pgbench_accounts select generate_series(1, 100000, 10), 1, 0"""

    @contextmanager
    def server(self) -> Iterator[None]:
        log = self.state / "log"
        os.environ["PATH"] = (
            f"{max(Path('/usr/lib/postgresql').glob('*/bin'))}:{os.environ['PATH']}"
        )
        os.environ.update(
            PGDATA=str(self.dirs[0] / "data"),
            PGHOST=str(self.state),
            PGDATABASE="postgres",
        )
        options = f"-h '' -k {self.state} -c shared_buffers=4MB -c max_wal_size=32MB -c restart_after_crash=off"
        try:
            sh(
                f'[ -d data ] || initdb -k -A trust --wal-segsize=1; pg_ctl start -t 600 -l {log} -o "{options}"'
            )
            yield
            expect(
                sh(
                    f"grep -E 'ERROR|PANIC|WARNING' {log} | grep -v 'autovacuum' || true"
                ),
                "",
            )
            sh("pg_ctl stop -t 600 -m immediate")
        finally:
            print(sh(f"tail {log} || true"), file=sys.stderr)

    def run(self) -> None:
        with self.server():
            sh(f"pgbench -i -I dtp; psql -c '{self.ACCOUNTS}'")
            for number in self.rounds():
                sh("pgbench -n -c 4 -t 10")
                if number % 20 == 0:
                    sh("pgbench -q -i template1")

    def verify(self) -> None:
        with self.server():
            sh("pg_amcheck --install-missing --heapallindexed --all")
            balanced = "coalesce(sum(delta) filter (where aid % 10 = 1), 0) = (select sum(abalance) from pgbench_accounts)"
            expect(
                sh(f"psql -Atc 'select count(*), {balanced} from pgbench_history'"),
                f"{40 * self.completed()}|t",
            )


def insert_rows(path: Path) -> None:
    """Commits five rows, each through a connection of its own."""
    left = 5
    while left:
        try:
            with closing(sqlite3.connect(path, isolation_level=None)) as db:
                db.execute("insert into t values (randomblob(3000))")
                left -= 1
        except sqlite3.OperationalError as error:
            if "lock" not in str(error):
                raise


class Sqlite(Workload):
    """Two processes write to a database in each journal mode."""

    MODES = ("delete", "wal")

    def run(self) -> None:
        for mode in self.MODES:
            with closing(sqlite3.connect(mode)) as db:
                db.executescript(
                    f"pragma journal_mode={mode}; create table t(x); create index i on t(x)"
                )
        paths = [self.dirs[at] / mode for mode in self.MODES for at in (0, -1)]
        with ProcessPoolExecutor(len(paths)) as pool:
            for _ in self.rounds():
                list(pool.map(insert_rows, paths))

    def verify(self) -> None:
        for mode in self.MODES:
            with closing(sqlite3.connect(mode)) as db:
                expect(db.execute("pragma integrity_check").fetchall(), [("ok",)])
                expect(
                    db.execute("select count(*) from t").fetchone(),
                    (10 * self.completed(),),
                )


class Git(Workload):
    def run(self) -> None:
        sh(
            "git init -q -b main repo; cd repo; git config user.name test; git config user.email test@example.com"
        )
        for number in self.rounds():
            for top in Path("repo"), self.state / "tree":
                change_tree(top, number)
            sh(f"cd repo; git add -A; git -c gc.auto=0 commit -qm {number}")
            if number % 10 == 0:
                sh("git -C repo repack -qd; rm -rf clone; git clone -q repo clone")

    def verify(self) -> None:
        sh(f"git -C repo fsck --strict; diff -r -x .git repo {self.state}/tree")
        expect(
            sh("cd repo; git status --porcelain; git rev-list --count HEAD"),
            str(self.completed()),
        )


class Rsync(Workload):
    def run(self) -> None:
        for number in self.rounds():
            change_tree(self.state / "tree", number)
            sh(f"rsync -a --delete --modify-window=-1 {self.state}/tree .")
            self.verify()

    def verify(self) -> None:
        expect(sh(f"rsync -anci --delete {self.state}/tree ."), "")


class Make(Workload):
    """Each round changes half of the sources. The program prints the sum of their values."""

    def run(self) -> None:
        os.mkdir("src")
        names = [f"f{n}" for n in range(8)]
        objects = " ".join(f"{name}.o" for name in names)
        Path("src/Makefile").write_text(f"main: main.o {objects}\n")
        main = f'extern int {",".join(names)};\nint main(void) {{ printf("%d", {"+".join(names)}); }}\n'
        Path("src/main.c").write_text(f"#include <stdio.h>\n{main}")
        for name in names:
            Path(f"src/{name}.c").write_text(f"int {name} = 0;\n")
        for number in self.rounds():
            for name in names[number % 2 :: 2]:
                Path(f"src/{name}.c").write_text(f"int {name} = {number};\n")
            expect(sh("make -s -j4 -C src; src/main"), str(8 * number - 4))

    def verify(self) -> None:
        expect(sh("make -sq -C src; src/main"), str(8 * self.completed() - 4))


class Python(Workload):
    """A service with a lock and an open log, whose threads start programs while they have files open."""

    @staticmethod
    def job(number: int) -> str:
        with open(f"job-{number}", "w") as file:
            print(number, file=file, flush=True)
            return sh(f"cat job-{number}; rm job-{number}")

    def run(self) -> None:
        with open("log", "a") as log, ThreadPoolExecutor(4) as pool:
            fcntl.flock(log, fcntl.LOCK_EX)
            for number in self.rounds():
                for line in pool.map(self.job, range(8 * number - 8, 8 * number)):
                    print(line, file=log, flush=True)
                expect(Path.cwd(), self.dirs[0])

    def verify(self) -> None:
        expect(
            Path("log").read_text().split(),
            [str(n) for n in range(8 * self.completed())],
        )
        expect(os.listdir(), ["log"])


class Container(Workload):
    """Its root and volumes are on the mount, with a tmpfs and a second volume inside the first."""

    START = """
        mkdir -p root/usr root/proc root/data root/old volume/cache volume/inner inner
        for name in bin lib lib64; do ln -s usr/$name root/$name; done
        echo original >config; touch root/config
        mount --bind root root; mount --bind -o ro /usr root/usr; mount -t proc proc root/proc
        mount --bind config root/config; mount --bind volume root/data
        mount --bind inner root/data/inner; mount -t tmpfs cache root/data/cache
        cd root; pivot_root . old; umount -cil /old; cd /data; echo cached >cache/file
        while read -r number; do
            flock "/data/$number.lock" sh -c "echo $number >>/data/inner/log"; rm "$number.lock"
            echo "$(cat /config) $(cat /data/cache/file) $(/bin/pwd)"
        done"""

    def run(self) -> None:
        command = [
            "unshare",
            "--mount",
            "--pid",
            "--net",
            "--fork",
            "sh",
            "-euc",
            self.START,
        ]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as container:
            assert container.stdin and container.stdout
            for number in self.rounds():
                print(number, file=container.stdin, flush=True)
                expect(container.stdout.readline(), "original cached /data\n")
                sh(f"sed -i 's/.*/{number}/' config")
        expect(container.returncode, 0)

    def verify(self) -> None:
        expect(
            Path("inner/log").read_text().split(),
            [str(n + 1) for n in range(self.completed())],
        )
        expect(sh("cat config; find volume -type f"), str(self.completed()))


def main() -> None:
    action, name, state, *dirs = sys.argv[1:]
    kind = next(
        kind for kind in Workload.__subclasses__() if kind.__name__.lower() == name
    )
    os.makedirs(dirs[0], exist_ok=True)
    if kind is not Container:
        nobody = 65534
        for path in state, dirs[0]:
            shutil.chown(path, nobody, nobody)
        os.setgroups([])
        os.setgid(nobody)
        os.setuid(nobody)
    os.chdir(dirs[0])
    os.environ.clear()
    os.environ.update(HOME=state, TMPDIR=state, PATH="/usr/sbin:/usr/bin")
    workload = kind(Path(state), [Path(path) for path in dirs])
    {"run": workload.run, "verify": workload.verify}[action]()


if __name__ == "__main__":
    main()
