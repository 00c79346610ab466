"""WebHDFS with fsspec, the `hdfs` package, Java and plain HTTP, beside a mount."""

import http.client
import os
import random
import time
import unittest
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import fsspec
import hdfs
import requests
from clusters import BINARY, Boomfs, wait_for

HERE = Path(__file__).resolve().parent
MIB = 1 << 20
DATA = random.Random(1).randbytes(5 * MIB + 7)
NAMES = ["a b", "50%25 %", "c++", "k=v&?#;", "caf\u00e9"]


class WebHdfs(unittest.TestCase):
    """One gateway with token authentication."""

    cluster: Boomfs
    mount: Path
    url: str
    token: str

    @classmethod
    def setUpClass(cls) -> None:
        cleanup = cls.enterClassContext(ExitStack())
        cls.cluster = Boomfs(cleanup, 1, 1, "--webhdfs=127.0.0.1:0")
        cls.mount = cls.cluster.mount()
        cls.url = cls.cluster.announced("gw0", "webhdfs").removesuffix("/webhdfs/v1")
        cls.token = (cls.cluster.directory / "conf/webhdfs.token").read_text()

    def call(
        self, method: str, path: str, op: str, data: Any = None, **params: Any
    ) -> requests.Response:
        params = {"op": op, "delegation": self.token} | params
        url = f"{self.url}/webhdfs/v1{path}"
        return requests.request(method, url, params=params, data=data, timeout=60)

    def assert_fails(self, reply: requests.Response, code: int, name: str) -> None:
        error = reply.json()["RemoteException"]
        self.assertEqual((reply.status_code, error["exception"]), (code, name), error)

    def token_of(self, user: str, uid: int) -> str:
        boomfs, find = self.cluster.run, self.cluster.find
        boomfs(BINARY, "account", "add", user, f"--uid={uid}", find)
        boomfs(BINARY, "hdfs", "config", user, f"--user={user}", find)
        return (self.cluster.directory / user / "webhdfs.token").read_text()

    def test_fsspec(self) -> None:
        port = int(self.url.rpartition(":")[2])
        fs = fsspec.filesystem("webhdfs", host="127.0.0.1", port=port, token=self.token)
        top = self.mount / "fsspec"
        for name in NAMES:
            with fs.open(f"/fsspec/{name}", "wb", block_size=2 * MIB) as file:
                file.write(DATA[: 3 * MIB])
                file.write(DATA[3 * MIB :])
            self.assertEqual((top / name).read_bytes(), DATA)
            (top / name).write_text(name)
            self.assertEqual(fs.cat_file(f"/fsspec/{name}", 1), name.encode()[1:])
        self.assertEqual(fs.ls("/fsspec"), sorted(f"/fsspec/{n}" for n in NAMES))
        fs.mv("/fsspec/a b", "/fsspec/d+ %20")
        fs.chmod("/fsspec/d+ %20", "600")
        self.assertEqual((top / "d+ %20").stat().st_mode, 0o100600)
        self.assertEqual(fs.content_summary("/fsspec")["fileCount"], len(NAMES))
        self.assertRaises(FileNotFoundError, fs.info, "/fsspec/a b")
        fs.rm("/fsspec", recursive=True)
        wait_for("the removal", lambda: not top.exists())

    def test_hdfs_package(self) -> None:
        client = hdfs.TokenClient(self.url, token=self.token)
        for name in NAMES:
            path = f"/package/{name.replace('#', '')}"
            client.write(path, iter([DATA[:9], DATA[9:]]), blocksize=MIB)
            client.write(path, b"more", append=True)
            self.assertEqual((self.mount / path[1:]).read_bytes(), DATA + b"more")
            with client.read(path, offset=MIB - 1, length=2 * MIB) as reader:
                self.assertEqual(reader.read(), DATA[MIB - 1 : 3 * MIB - 1])
        self.assertRaises(hdfs.HdfsError, client.write, "/package/a b", b"again")
        client.set_times("/package/a b", modification_time=5000)
        self.assertEqual(client.status("/package/a b")["modificationTime"], 5000)

    def test_java_agrees_with_its_own_hdfs_client(self) -> None:
        (self.mount / "java").mkdir()
        for name in NAMES:
            (self.mount / "java" / name).write_text(name)
        url = self.url.replace("http:", "webhdfs:")
        self.cluster.java(HERE / "WebClient.java", url)
        for name in NAMES:
            copy = self.mount / "java/copies" / name
            self.assertEqual(copy.read_text(), f"{name} appended")

    def test_java_manages_reads_and_compares_snapshots(self) -> None:
        (self.mount / "snap").mkdir()
        (self.mount / "snap/log").write_text("1")
        (self.mount / "snap/old").write_text("x")
        url = self.url.replace("http:", "webhdfs:")
        self.assertEqual(
            self.cluster.java(HERE / "Snapshots.java", url).splitlines(),
            [
                "org.apache.hadoop.hdfs.protocol.SnapshotException",
                "/snap",
                "/snap/.snapshot/first",
                *["log=12", "old=x", "log=123", "new=x"],
                "[M ., M ./log, R ./old -> ./new]",
                "[M ., M ./log, R ./new -> ./old]",
                "/snap/.snapshot/a /snap/.snapshot/b true",
                "false",
            ],
        )

    def listing(self, path: str) -> Any:
        return self.call("GET", path, "LISTSTATUS").json()["FileStatuses"]["FileStatus"]

    def test_a_snapshottable_directory_looks_as_in_hdfs(self) -> None:
        top, path = self.mount / "aged/top", "/aged/top"
        (top / ".snapshot").mkdir(parents=True)
        self.call("PUT", path, "ALLOWSNAPSHOT")
        self.assert_fails(
            self.call("PUT", path, "CREATESNAPSHOT"), 403, "SnapshotException"
        )
        (top / ".snapshot").rmdir()
        self.assertRaisesRegex(OSError, "Read-only", (top / ".snapshot").mkdir)
        refused = self.call("PUT", "/aged/new/.snapshot/f", "CREATE", b"x")
        self.assert_fails(refused, 400, "HadoopIllegalArgumentException")
        self.assertEqual(
            [dir["snapshotEnabled"] for dir in self.listing("/aged")], [True]
        )
        self.assertEqual(self.listing(f"{path}/.snapshot"), [])
        os.utime(top, (5, 5))
        made = [
            self.call("PUT", path, "CREATESNAPSHOT").json()["Path"] for _ in range(3)
        ]
        for snapshot, listed in zip(
            made, self.listing(f"{path}/.snapshot"), strict=True
        ):
            self.assertRegex(snapshot, r"/s\d{8}-\d{6}\.\d{3}$")
            status = self.call("GET", snapshot, "GETFILESTATUS").json()["FileStatus"]
            self.assertEqual(status["modificationTime"], listed["modificationTime"])
            self.assertGreater(listed["modificationTime"] / 1000, time.time() - 86400)
        refused = self.call("DELETE", "/aged", "DELETE", recursive="true")
        self.assert_fails(refused, 403, "SnapshotException")

    def test_only_superusers_compare_private_directories(self) -> None:
        group = ["account", "add-group", "supergroup", "--gid=3010"]
        self.cluster.run(BINARY, *group, self.cluster.find)
        admin, guest = self.token_of("admin", 3010), self.token_of("guest", 3011)
        self.call("PUT", "/homes/public", "MKDIRS")
        self.call("PUT", "/homes/private", "MKDIRS", permission="700")
        self.call("PUT", "/homes/private/deep", "MKDIRS")
        self.call("PUT", "/homes", "ALLOWSNAPSHOT")
        self.call("PUT", "/homes", "CREATESNAPSHOT", snapshotname="s")
        for name in ("public", "private/deep"):
            self.call("PUT", f"/homes/{name}/new", "MKDIRS")

        def compare(path: str, token: str) -> requests.Response:
            return self.call(
                "GET", path, "GETSNAPSHOTDIFF", oldsnapshotname="s", delegation=token
            )

        self.assertIn("private/deep/new", compare("/homes", admin).text)
        self.assert_fails(compare("/homes", guest), 403, "AccessControlException")
        self.assertIn('"new"', compare("/homes/public", guest).text)
        self.assert_fails(compare("/homes/public/new", admin), 403, "SnapshotException")
        for token, is_shown in [(admin, True), (guest, False)]:
            listed = self.call(
                "GET", "/", "GETSNAPSHOTTABLEDIRECTORYLIST", delegation=token
            )
            self.assertEqual("homes" in listed.text, is_shown)
            os.setxattr(self.mount / "homes", "trusted.mark", b"1")
            attributes = self.call("GET", "/homes", "GETXATTRS", delegation=token)
            self.assertEqual("trusted.mark" in attributes.text, is_shown)

    def test_mkdirs_is_atomic_and_follows_links_into_partitions(self) -> None:
        cluster = self.cluster
        cluster.add_partition("/part")
        (self.mount / "to-part").symlink_to("part")
        for path in ("/part/a/b", "/to-part/c/d", "/part", "/.reserved/raw/part/e/f"):
            self.assertEqual(self.call("PUT", path, "MKDIRS").json(), {"boolean": True})
        self.assertEqual(
            [dir["childrenNum"] for dir in self.listing("/part")], [1, 1, 1]
        )
        cluster.run(BINARY, "quota", "/part/a/b", "--max-files=3", cluster.find)
        refused = self.call("PUT", "/part/a/b/1/2/3", "MKDIRS")
        self.assert_fails(refused, 403, "NSQuotaExceededException")
        self.assertEqual(self.listing("/part/a/b"), [])

    def test_a_storage_policy_ends_at_a_partition(self) -> None:
        (self.mount / "cold/part").mkdir(parents=True)
        self.cluster.add_partition("/cold/part")
        self.call("PUT", "/cold", "SETSTORAGEPOLICY", storagepolicy="COLD")
        cold, hot, unset = 2, 7, 0
        for path, policy in (
            ("/cold/a", cold),
            ("/cold/part", unset),
            ("/cold/part/a", unset),
        ):
            self.call("PUT", path, "MKDIRS")
            status = self.call("GET", path, "GETFILESTATUS").json()["FileStatus"]
            effective = self.call("GET", path, "GETSTORAGEPOLICY").json()
            self.assertEqual(
                (status["storagePolicy"], effective["BlockStoragePolicy"]["id"]),
                (policy, policy or hot),
            )
        for path, policies in (("/cold", [cold, unset]), ("/cold/part", [unset])):
            listed = [entry["storagePolicy"] for entry in self.listing(path)]
            self.assertEqual(listed, policies)

    def test_a_summary_is_exact_while_a_tree_is_deleted(self) -> None:
        top, files = self.mount / "swept", 3000
        (top / "gone").mkdir(parents=True)
        for number in range(files):
            (top / f"gone/{number}").touch()
        for number in range(0, files, 100):
            (top / f"{number}").hardlink_to(top / f"gone/{number}")
        self.cluster.run(BINARY, "snapshot", "create", "/swept", "s", self.cluster.find)
        self.call("DELETE", "/swept/gone", "DELETE", recursive="true")
        for _ in range(5):
            reply = self.call("GET", "/swept", "GETCONTENTSUMMARY")
            summary = reply.json()["ContentSummary"]
            counts = summary["fileCount"], summary["snapshotFileCount"]
            self.assertEqual(counts, (files, files - files // 100))

    def start_gateway(self, name: str, *options: str) -> str:
        own = ["--listen=127.0.0.1:0", "--webhdfs=127.0.0.1:0", *options]
        self.cluster.start(name, BINARY, "gateway", self.cluster.find, *own)
        self.addCleanup(self.cluster.kill, name)
        return self.cluster.announced(name, "webhdfs")

    def test_reads_are_redirected_with_the_scheme_of_a_proxy(self) -> None:
        self.call("PUT", "/redirected", "CREATE", b"text")
        checksum = self.call("GET", "/redirected", "GETFILECHECKSUM")
        self.assertEqual((checksum.status_code, len(checksum.history)), (200, 1))
        url = f"{self.url}/webhdfs/v1/redirected?op=OPEN&delegation={self.token}"
        reply = requests.get(url, timeout=60)
        self.assertEqual((reply.text, len(reply.history)), ("text", 1))
        for header, value, scheme in [
            ("X-Forwarded-Proto", "https, http", "https"),
            ("X-Forwarded-Proto", "ftp", "http"),
            ("Forwarded", 'for=unknown; proto="https"', "https"),
        ]:
            reply = requests.get(
                url, headers={header: value}, allow_redirects=False, timeout=60
            )
            self.assertEqual(reply.headers["Location"].split(":")[0], scheme)

    def test_a_quota_must_not_be_negative(self) -> None:
        self.call("PUT", "/limited", "MKDIRS")
        self.call("PUT", "/limited", "SETQUOTA", namespacequota=5)
        for name, value in [("namespacequota", -2), ("storagespacequota", -7)]:
            refused = self.call("PUT", "/limited", "SETQUOTA", **{name: value})
            self.assert_fails(refused, 400, "IllegalArgumentException")
        usage = self.call("GET", "/limited", "GETQUOTAUSAGE").json()["QuotaUsage"]
        self.assertEqual(usage["quota"], 5)

    def test_a_gateway_that_stops_closes_the_files_of_its_uploads(self) -> None:
        host = self.start_gateway("stopped").split("/")[2]
        connection = http.client.HTTPConnection(host)
        self.addCleanup(connection.close)
        target = f"/webhdfs/v1/stopped?op=CREATE&data=true&delegation={self.token}"
        # More than the sockets can buffer.
        sent = DATA * 10
        connection.request("PUT", target, sent, {"Content-Length": str(2 * len(sent))})
        self.cluster.running["stopped"].terminate()
        self.assertEqual(self.cluster.running["stopped"].wait(60), 0)
        size = (self.mount / "stopped").stat().st_size
        self.assertGreater(size, 0)
        self.assertTrue(self.call("POST", "/stopped", "APPEND", sent[size:] + b"!").ok)
        self.assertTrue((self.mount / "stopped").read_bytes() == sent + b"!")

    def test_a_long_listing_with_names_that_hadoop_cannot_represent(self) -> None:
        top = os.fsencode(self.mount / "many")
        os.mkdir(top)
        # The last name of the first page is one of those with a colon.
        names = [b"%04d:" % n for n in range(1001)] + [b"latin\xe9"]
        for name in names:
            Path(os.fsdecode(top + b"/" + name)).touch()
        Path(os.fsdecode(top + b"/latin\xe9")).write_text("found")
        listed = self.call("GET", "/many", "LISTSTATUS").json()["FileStatuses"]
        shown = [status["pathSuffix"] for status in listed["FileStatus"]]
        self.assertEqual(shown[:-1], [f"{n:04}\uf03a" for n in range(1001)])
        self.assertEqual(self.call("GET", f"/many/{shown[-1]}", "OPEN").text, "found")
        self.assert_fails(
            self.call("PUT", "/a:b", "MKDIRS"), 400, "InvalidPathException"
        )

    def test_errors_are_those_of_hdfs(self) -> None:
        self.assertEqual(self.call("PUT", "/errors/f", "CREATE", b"x").status_code, 201)
        for method, path, op, params, code, name in [
            ("GET", "/none", "OPEN", {}, 404, "FileNotFoundException"),
            ("GET", "/errors", "OPEN", {}, 404, "FileNotFoundException"),
            ("POST", "/none", "APPEND", {}, 404, "FileNotFoundException"),
            ("PUT", "/errors/f", "CREATE", {}, 403, "FileAlreadyExistsException"),
            ("GET", "/errors/f", "OPEN", {"offset": 2}, 403, "IOException"),
            (
                "GET",
                "/errors/f",
                "OPEN",
                {"offset": -1},
                400,
                "IllegalArgumentException",
            ),
            ("GET", "/errors/f", "DELETE", {}, 400, "IllegalArgumentException"),
            (
                "DELETE",
                "/errors",
                "DELETE",
                {},
                403,
                "PathIsNotEmptyDirectoryException",
            ),
        ]:
            self.assert_fails(self.call(method, path, op, **params), code, name)

    def test_a_request_without_a_valid_token_gets_nothing(self) -> None:
        (self.mount / "secret").write_text("secret")
        # This character belongs to the password.
        wrong = self.token[:40] + "AB"[self.token[40] == "A"] + self.token[41:]
        for method, op in [("GET", "OPEN"), ("DELETE", "DELETE"), ("PUT", "CREATE")]:
            claim = {"delegation": None, "user.name": "root"}
            reply = self.call(method, "/secret", op, **claim)
            self.assert_fails(reply, 401, "SecurityException")
            for token in [wrong, "junk"]:
                reply = self.call(method, "/secret", op, delegation=token)
                self.assert_fails(reply, 403, "InvalidToken")
        self.assertEqual((self.mount / "secret").read_text(), "secret")

    def test_a_proxy_user_gets_a_token_for_another(self) -> None:
        hive = self.token_of("hive", 3001)
        self.token_of("alice", 3002)
        self.call("PUT", "/open", "MKDIRS", permission="777")
        refused = self.call("GET", "/", "LISTSTATUS", delegation=hive, doas="alice")
        self.assert_fails(refused, 403, "AccessControlException")
        allow = ["account", "proxy", "hive", "--users=*", "--hosts=127.0.0.0/8"]
        self.cluster.run(BINARY, *allow, self.cluster.find)
        refused = self.call("GET", "/", "LISTSTATUS", delegation=hive, doas="root")
        self.assert_fails(refused, 403, "AccessControlException")
        asked = {"delegation": hive, "doas": "alice", "renewer": "hive"}
        issued = self.call("GET", "/", "GETDELEGATIONTOKEN", **asked)
        token = issued.json()["Token"]["urlString"]
        self.call("PUT", "/open/own", "CREATE", b"x", delegation=token)
        self.assertEqual((self.mount / "open/own").stat().st_uid, 3002)
        self.call("PUT", "/", "CANCELDELEGATIONTOKEN", delegation=hive, token=token)
        refused = self.call("GET", "/open/own", "OPEN", delegation=token)
        self.assert_fails(refused, 403, "InvalidToken")

    def test_an_upload_is_streamed(self) -> None:
        def pieces() -> Iterator[bytes]:
            yield from [DATA[:MIB]] * 320

        url = f"{self.url}/webhdfs/v1/large?op=CREATE&replication=1&delegation={self.token}"
        location = requests.put(url, allow_redirects=False, timeout=60).headers[
            "Location"
        ]
        self.assertEqual(requests.put(location, pieces(), timeout=120).status_code, 201)
        self.assertEqual((self.mount / "large").stat().st_size, 320 * MIB)
        self.assertLess(self.cluster.memory("gw0", "VmHWM"), 256 * MIB)

    def test_an_interrupted_upload_releases_its_file(self) -> None:
        connection = http.client.HTTPConnection(self.url.removeprefix("http://"))
        target = f"/webhdfs/v1/cut?op=CREATE&data=true&delegation={self.token}"
        connection.request("PUT", target, b"part", {"Content-Length": "100"})
        wait_for("the file", lambda: self.call("GET", "/cut", "GETFILESTATUS").ok)
        connection.close()
        wait_for("the lease", lambda: self.call("POST", "/cut", "APPEND", b"!").ok)
        self.assertEqual((self.mount / "cut").read_text(), "part!")

    def test_an_address_beyond_loopback_has_tls_and_metrics_count(self) -> None:
        cluster = self.cluster
        own = ["--listen=127.0.0.1:0", "--webhdfs=0.0.0.0:0", "--http=127.0.0.1:0"]
        cluster.start("tls", BINARY, "gateway", cluster.find, *own)
        self.addCleanup(cluster.kill, "tls")
        port = cluster.announced("tls", "webhdfs").rpartition(":")[2]
        home = cluster.directory / "boomfs"
        url = f"https://localhost:{port}/tls?op=CREATE&delegation={self.token}"
        trusted = str(home / "webhdfs/tls.pem")
        self.assertTrue(requests.put(url, b"five!", verify=trusted, timeout=60).ok)
        self.assertEqual((self.mount / "tls").read_text(), "five!")
        bearer = (home / "http/metrics.token").read_text().strip()
        headers = {"Authorization": f"Bearer {bearer}"}
        metrics = cluster.announced("tls", "metrics")
        text = requests.get(metrics, headers=headers, timeout=60).text
        self.assertRegex(text, r"boomfs_gateway_written_bytes_total\{.*\} 5")
        self.assertRegex(text, r'boomfs_gateway_calls_total\{.*"CREATE"\} 2')
