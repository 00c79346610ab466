"""Clusters of real processes for the Hadoop tests and the HDFS benchmark."""

import os
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BINARY = Path(os.environ.get("BOOMFS", ROOT / "target/debug/boomfs")).resolve()
DEADLINE_SECONDS = 120


def client_jars() -> Path:
    """The Hadoop client's jars. The import is late, because a mount needs no Spark."""
    import pyspark

    return Path(pyspark.__file__).parent / "jars/*"


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.05)


class Processes:
    """A temporary directory and processes in it, all removed when `cleanup` closes."""

    host = "127.0.0.1"
    command_seconds = 5 * DEADLINE_SECONDS

    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.environment = os.environ | {
            "XDG_CONFIG_HOME": str(self.directory),
            "XDG_STATE_HOME": str(self.directory),
            "BOOMFS_CONFIG": "",
            "LC_ALL": "C.UTF-8",
            "TZ": "UTC",
        }
        self.commands: dict[str, list[str | Path]] = {}
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def address(self) -> str:
        """A local address that stays reserved while its server restarts."""
        holder = self.cleanup.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((self.host, 0))
        return f"{self.host}:{holder.getsockname()[1]}"

    def run(self, *command: str | Path) -> str:
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=self.command_seconds,
            check=False,
        )
        if done.returncode != 0:
            raise RuntimeError(f"{command}: {done.stdout}{done.stderr}")
        return done.stdout

    def start(self, name: str, *command: str | Path, ready: str = "ready") -> None:
        """Starts a process, or without a command restarts it, and waits for `ready`."""
        log = self.directory / f"{name}.log"
        with log.open("wb") as output:
            process = self.running[name] = subprocess.Popen(
                self.commands.setdefault(name, list(command)),
                cwd=self.directory,
                env=self.environment,
                stdout=output,
                stderr=subprocess.STDOUT,
            )
        self.cleanup.callback(process.wait, DEADLINE_SECONDS)
        self.cleanup.callback(process.kill)
        wait_for(name, lambda: ready in log.read_text() or process.poll() is not None)
        if process.poll() is not None:
            raise RuntimeError(f"{name} did not start: {log.read_text()[-2000:]}")

    def announced(self, name: str, what: str) -> str:
        """The URL in the line of a process's log that starts with `what`."""
        log = self.directory / f"{name}.log"
        wait_for(what, lambda: f"\n{what}: " in log.read_text())
        return log.read_text().split(f"\n{what}: ")[1].split()[0]

    def kill(self, name: str) -> None:
        self.running[name].kill()
        self.running[name].wait(DEADLINE_SECONDS)

    def cpu_seconds(self, name: str) -> float:
        stat = Path(f"/proc/{self.running[name].pid}/stat").read_text()
        ticks = stat.rpartition(")")[2].split()[11:13]
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

    def memory(self, name: str, field: str = "VmRSS") -> int:
        """A size in a process's status, in bytes."""
        status = Path(f"/proc/{self.running[name].pid}/status").read_text()
        [kibibytes] = re.findall(rf"{field}:\s*(\d+)", status)
        return int(kibibytes) * 1024

    def java(self, source: Path, *arguments: str | Path) -> str:
        """Compiles and runs a Hadoop client with the configuration in `conf`."""
        lint = ["-Xlint:all,-path,-classfile", "-Werror", "-proc:none"]
        paths: list[str | Path] = [
            "-cp",
            client_jars(),
            "-sourcepath",
            source.parent,
            "-d",
            "classes",
        ]
        self.run(
            "javac", *lint, *paths, source, Path(__file__).with_name("MediaTypes.java")
        )
        classpath = f"conf:classes:{client_jars()}"
        jax_rs = "-Dorg.apache.hadoop.shaded.javax.ws.rs.ext.RuntimeDelegate=MediaTypes"
        return self.run("java", jax_rs, "-cp", classpath, source.stem, *arguments)


class Boomfs(Processes):
    """NameNodes, three DataNodes and gateways. The client configuration is in `conf`."""

    def __init__(
        self,
        cleanup: ExitStack,
        namenodes: int,
        gateways: int,
        *options: str,
        binary: Path = BINARY,
    ) -> None:
        super().__init__(cleanup)
        self.binary = binary
        self.namenodes = [self.address() for _ in range(namenodes)]
        self.find = f"--namenodes={','.join(self.namenodes)}"
        self.run(binary, "namenode", "format", "--data=nn0")
        for n, address in enumerate(self.namenodes):
            join = [f"--join={self.namenodes[0]}"] if n else []
            own = [f"--data=nn{n}", f"--listen={address}", *join]
            self.start(f"nn{n}", binary, "namenode", *own)
            if n:
                self.run(binary, "namenode", "add", address, self.find)
        data = [option for option in options if option == "--plaintext-data"]
        for n in range(3):
            own = [f"--data=dn{n}", f"--listen={self.address()}", *data]
            self.start(f"dn{n}", binary, "datanode", self.find, *own)
        self.gateways = [self.address() for _ in range(gateways)]
        for n, address in enumerate(self.gateways):
            own = [f"--listen={address}", "--local-accounts", *options]
            self.start(f"gw{n}", binary, "gateway", self.find, *own)
        if gateways:
            self.run(binary, "hdfs", "config", "conf", self.find)

    def add_partition(self, path: str) -> None:
        address = self.address()
        own = [f"--listen={address}", f"--partition-of={self.namenodes[0]}"]
        name = "partition" + path.replace("/", "-")
        self.start(name, self.binary, "namenode", f"--data={name}", *own)
        self.run(self.binary, "partition", "add", path, address, self.find)

    def mount(self) -> Path:
        path = self.directory / "mnt"
        self.start("mount", self.binary, "mount", path, self.find)
        self.cleanup.callback(subprocess.call, ["umount", "-l", path])
        return path


class Hdfs(Processes):
    """A NameNode and three DataNodes of the Hadoop 2.7 in a directory of jars."""

    def __init__(self, cleanup: ExitStack, jars: Path) -> None:
        super().__init__(cleanup)
        self.namenode = self.address()
        for name in ("hdfs", "datanode"):
            (self.directory / "conf/webapps" / name).mkdir(parents=True)
        settings = {
            "fs.defaultFS": f"hdfs://{self.namenode}",
            "dfs.namenode.name.dir": f"file://{self.directory}/nn",
            "dfs.namenode.http-address": "127.0.0.1:0",
            "dfs.namenode.acls.enabled": "true",
            "dfs.namenode.safemode.extension": "0",
            "dfs.webhdfs.enabled": "false",
            "dfs.permissions.superusergroup": "root",
            "dfs.datanode.address": "127.0.0.1:0",
            "dfs.datanode.http.address": "127.0.0.1:0",
            "dfs.datanode.ipc.address": "127.0.0.1:0",
            "dfs.datanode.hostname": "localhost",
        }
        self.write_site("core", list(settings.items())[:1])
        self.write_site("hdfs", list(settings.items())[1:])
        # Logging every operation would slow HDFS down; boomfs does not do so either.
        (self.directory / "conf/log4j.properties").write_text(
            "log4j.rootLogger=WARN,out\n"
            "log4j.appender.out=org.apache.log4j.ConsoleAppender\n"
            "log4j.appender.out.Target=System.err\n"
            "log4j.appender.out.layout=org.apache.log4j.SimpleLayout\n"
            "log4j.logger.org.apache.hadoop.hdfs.server.namenode.NameNode=INFO\n"
            "log4j.logger.org.apache.hadoop.hdfs.server.blockmanagement.DatanodeDescriptor=INFO\n"
        )
        packages = ["java.lang", "java.nio", "java.net", "sun.nio.ch", "sun.net.dns"]
        java = ["java", "-Xmx2g", "-cp", f"conf:{jars}/*"]
        java += [f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in packages]
        self.jvm = java
        server = "org.apache.hadoop.hdfs.server"
        self.run(*java, f"{server}.namenode.NameNode", "-format")
        self.start("nn", *java, f"{server}.namenode.NameNode", ready="RPC up at")
        for n in range(3):
            data = f"-Ddfs.datanode.data.dir=file://{self.directory}/dn{n}"
            self.start(f"dn{n}", *java, f"{server}.datanode.DataNode", data, ready="")
        self.wait_for_datanodes()

    def wait_for_datanodes(self) -> None:
        log = self.directory / "nn.log"
        wait_for("DataNodes", lambda: log.read_text().count("Adding new storage") >= 3)

    def write_site(self, name: str, settings: Iterable[tuple[str, str]]) -> None:
        properties = "".join(
            f"<property><name>{key}</name><value>{value}</value></property>"
            for key, value in settings
        )
        path = self.directory / f"conf/{name}-site.xml"
        path.write_text(f"<configuration>{properties}</configuration>")
