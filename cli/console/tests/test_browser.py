"""Drives the console in headless Chromium. Screenshots go to target/screenshots."""

import os
import re
import shutil
import signal
import subprocess
import time
import unittest
from contextlib import ExitStack

from cluster import DEADLINE_SECONDS, ROOT, Cluster
from playwright.sync_api import Browser, Locator, expect, sync_playwright


class BrowserTest(unittest.TestCase):
    browser: Browser

    @classmethod
    def setUpClass(cls) -> None:
        expect.set_options(timeout=DEADLINE_SECONDS * 1000)
        playwright = cls.enterClassContext(sync_playwright())
        cls.browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--disable-gpu"]
        )
        cls.addClassCleanup(cls.browser.close)

    def setUp(self) -> None:
        # Blocks of 64 KiB are too short for an erasure code.
        block_size = "1M" if "erasure" in self.id() else "64K"
        self.cluster = Cluster(self.enterContext(ExitStack()), block_size)
        context = self.browser.new_context(viewport={"width": 1360, "height": 860})
        self.addCleanup(context.close)
        self.page = context.new_page()
        self.proof = self.page.get_by_role("dialog", name="Proof")
        self.errors: list[str] = []
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("console", lambda message: self.errors.append(message.text))
        namenode = self.cluster.namenode
        self.page.goto(f"{namenode.url}/#token={namenode.token}")
        expect(self.page.get_by_role("status")).to_contain_text("Leader")

    def tearDown(self) -> None:
        self.screenshot(self.id().rpartition(".")[2])
        self.assertEqual(self.errors, [])

    def screenshot(self, name: str) -> None:
        self.page.screenshot(path=ROOT / f"target/screenshots/{name}.png")

    def panel(self, name: str) -> Locator:
        return self.page.get_by_role("region", name=name, exact=True)

    def follow(self, name: str) -> None:
        self.page.get_by_role("link", name=name, exact=True).first.click()

    def run_query(self, text: str) -> Locator:
        self.page.get_by_label("Query text").fill(text)
        self.page.keyboard.press("Control+Enter")
        return self.panel("Results")

    def test_a_datanode_dies_and_a_proof_opens(self) -> None:
        with (self.cluster.root / "report.csv").open("wb", buffering=0) as file:
            file.write(b"x" * 100_000)
            os.fsync(file)
        expect(self.page.get_by_label("Health")).to_have_text("Healthy")
        victim = self.cluster.datanodes[1]
        row = self.panel("DataNodes").get_by_role("row", name=victim.address)
        expect(row).to_contain_text("live")
        expect(self.panel("Quotas")).to_be_hidden()
        row.get_by_role("link").click()
        expect(self.panel("Summary")).to_contain_text(victim.address)
        expect(self.panel("Disks")).to_be_visible()
        self.screenshot("datanode")
        self.page.go_back()
        victim.process.kill()
        expect(row).to_contain_text("dead")
        expect(self.page.get_by_label("Health")).to_contain_text("2 under-replicated")
        at_risk = self.panel("Files at risk").get_by_role("row", name="/report.csv")
        expect(at_risk).to_contain_text("2 of 3")
        expect(self.page.get_by_role("alert")).to_have_count(0)
        self.screenshot("overview")

        at_risk.get_by_role("button", name="Why?").click()
        expect(self.proof).to_contain_text("detect_under_replicated_block")
        self.screenshot("proof")
        step = self.proof.locator(
            "summary", has_text="count_valid_replicas_per_block"
        ).first
        step.get_by_role("button").click()
        expect(self.proof).not_to_contain_text("detect_under_replicated_block")
        expect(self.proof).to_contain_text("up_to_date_replica_is_valid")
        self.page.keyboard.press("Escape")

        self.panel("DataNodes").get_by_role("link", name="Query").click()
        expect(self.panel("Results")).to_contain_text("3 rows")
        self.page.go_back()
        self.follow("/report.csv")
        survivor = self.cluster.datanodes[0].address
        expect(self.panel("Blocks").get_by_role("row", name=survivor)).to_have_count(2)
        expect(self.panel("Blocks")).not_to_contain_text(victim.address)

    def test_views_throughput_and_events_are_shown(self) -> None:
        expect(self.panel("Recent events")).to_contain_text("became the leader")
        expect(self.panel("Materialized views")).to_be_hidden()
        self.cluster.run(f"view create usage_per_user {self.cluster.find}")
        view = self.panel("Materialized views").get_by_role("row", name="usage_per")
        expect(view).to_contain_text("stopped")
        observer = self.cluster.start(f"observer {self.cluster.find}")
        expect(view).to_contain_text("current")
        expect(self.panel("Observers")).to_contain_text(observer.address)
        expect(self.panel("Recent events")).to_contain_text(observer.address)

        rate = self.panel("Throughput").locator("strong")
        expect(rate).to_have_text("0 B/s")
        deadline = time.monotonic() + DEADLINE_SECONDS
        while rate.inner_text() == "0 B/s":
            self.assertLess(time.monotonic(), deadline)
            (self.cluster.root / "data").write_bytes(bytes(300_000))
        self.screenshot("views")
        view.get_by_role("link").click()
        expect(self.panel("Schema")).to_contain_text("usage_per_user")
        expect(self.panel("Results")).to_contain_text("293.0 KiB")

    def test_the_dataflow_shows_the_load_of_its_operators(self) -> None:
        self.follow("Dataflow")
        rules = self.panel("Event rules")
        expect(rules.get_by_label("Channels").locator("circle")).to_have_count(13)
        ticks = rules.get_by_role("row", name="on request").get_by_role("cell").nth(1)
        expect(ticks).to_have_text("0")
        deadline = time.monotonic() + DEADLINE_SECONDS
        while ticks.inner_text() == "0":
            self.assertLess(time.monotonic(), deadline)
            self.cluster.root.chmod(0o755)
        expect(self.panel("Kept views").get_by_role("row")).to_have_count(11)

    def test_snapshots_are_listed_and_compared(self) -> None:
        root, find = self.cluster.root, self.cluster.find
        (root / "<b>old").write_text("12345")
        self.cluster.run(f"snapshot create / first {find}")
        (root / "<b>old").rename(root / "new")
        self.cluster.run(f"snapshot create / second {find}")
        (root / "new").unlink()
        self.follow("Snapshots")
        snapshots, changes = self.panel("Snapshots"), self.panel("Differences")
        second = snapshots.get_by_role("row", name="second")
        second.get_by_role("link", name="Since the previous").click()
        expect(changes.get_by_role("row", name="renamed")).to_contain_text("/<b>old")
        second.get_by_role("link", name="Until now").click()
        expect(changes.get_by_role("row", name="deleted")).to_contain_text("/new")
        expect(changes.get_by_role("row", name="deleted")).to_contain_text("5 B")
        self.follow("first")
        self.follow("<b>old")
        expect(self.panel("Attributes")).to_contain_text("5 bytes")
        expect(self.panel("Attributes")).to_contain_text("root:root")
        expect(self.panel("Blocks")).to_contain_text("3 of 3")
        self.screenshot("past")
        self.follow("Show the present")
        expect(self.panel("Attributes")).to_contain_text("No such file")

    def test_the_file_page_shows_the_history(self) -> None:
        root = self.cluster.root
        self.cluster.run(f"changes enable {self.cluster.find}")
        (root / "<b>old").write_text("12345")
        (root / "<b>old").rename(root / "new")
        self.follow("Files")
        self.follow("new")
        history = self.panel("History")
        expect(self.panel("Attributes")).to_contain_text("5 bytes")
        history.get_by_role("button", name="Show history").click()
        expect(history.get_by_role("row", name="create")).to_contain_text("/<b>old")
        expect(history.get_by_role("row", name="rename")).to_contain_text("/new")
        self.screenshot("history")
        (root / "new").unlink()
        expect(self.panel("Attributes")).to_contain_text("No such file")
        history.get_by_role("button", name="Show history").click()
        expect(history.get_by_role("row", name="delete")).to_contain_text("root")

    def test_the_history_covers_earlier_files_and_directories(self) -> None:
        root = self.cluster.root
        self.cluster.run(f"changes enable {self.cluster.find}")
        script = "mkdir a; echo 1 >a/f; mv a b; rm b/f; echo 2 >b/f; sed -i s/2/3/ b/f"
        subprocess.run(["sh", "-ec", script], cwd=root, check=True)
        self.follow("Files")
        history = self.panel("History")
        for name, kind in [("b", "directory"), ("f", "file")]:
            self.follow(name)
            expect(self.panel("Attributes")).to_contain_text(f"Type{kind}")
            history.get_by_role("button", name="Show history").click()
            expect(history.get_by_role("row", name="delete /b/f")).to_have_count(2)
            expect(history.get_by_role("row", name="rename /b/sed")).to_have_count(1)
            expect(history.get_by_role("row", name="rename /a /b")).to_have_count(1)

    def test_lost_files_come_first_and_name_their_datanode(self) -> None:
        root, find = self.cluster.root, self.cluster.find
        for number in range(30):
            (root / f"a{number}").write_text("three replicas")
        (root / "z").write_text("one replica")
        self.cluster.run(f"fs {find} setrep 1 /z")
        self.follow("Files")
        self.follow("z")
        expect(self.panel("Blocks")).to_contain_text("1 of 1")
        holder = self.panel("Blocks").inner_text()
        victim = next(n for n in self.cluster.datanodes if n.address in holder)
        with (root / "a-open").open("wb", buffering=0) as file:
            file.write(b"still open")
            os.fsync(file)
            self.follow("Cluster")
            victim.process.kill()
            first = [re.compile(r"/z\s*0 of 1"), re.compile(r"/a-open\s*2 of 3")]
            for title in ("Files at risk", "Files that depend on it"):
                rows = self.panel(title).locator("tbody tr")
                expect(rows).to_have_count(20)
                expect(rows.nth(0)).to_contain_text(first[0])
                expect(rows.nth(1)).to_contain_text(first[1])
                self.screenshot(title)
                if title == "Files at risk":
                    row = self.panel("DataNodes").get_by_role("row", name="dead")
                    row.get_by_role("link").click()

    def test_each_partition_shows_its_own_state(self) -> None:
        self.cluster.add_partition("logs")
        logs = self.cluster.root / "logs"
        for number in range(50):
            (logs / str(number)).mkdir()
        os.chown(logs, 4321, 4322)
        logs.chmod(0o710)
        os.utime(logs, (1_000_000_000, 1_000_000_000))
        scale = self.panel("Namespace").locator(".scale")
        menu = self.page.get_by_label("Partition", exact=True)
        menu.select_option("/logs")
        expect(scale).to_have_text("60")
        menu.select_option("/")
        expect(scale).to_have_text(re.compile(r"^\d$"))

        # A new leader has no report of the partition yet.
        self.page.evaluate(
            """() => new MutationObserver(() => {
                if (document.body.innerText.includes("partition down")) console.log("down");
            }).observe(document.body, { subtree: true, childList: true })"""
        )
        self.cluster.add_leader()
        expect(self.page.get_by_role("status")).to_have_text("Leader: NameNode 2")
        expect(self.panel("Partitions")).to_contain_text("available")

        self.follow("Files")
        row = self.panel("Entries").get_by_role("row", name="logs")
        expect(row).to_contain_text(re.compile(r"0710\s*4321:4322\s*2001-09-0"))

    def test_old_numbers_say_so_and_signing_out_ends_other_tabs(self) -> None:
        age, namenode = self.panel("Namespace").locator(".age"), self.cluster.namenode
        expect(self.panel("Namespace")).to_contain_text("files and directories")
        namenode.process.send_signal(signal.SIGSTOP)
        expect(age).to_contain_text("s old")
        namenode.process.send_signal(signal.SIGCONT)
        expect(age).to_have_text("")
        other = self.page.context.new_page()
        other.goto(namenode.url)
        other.get_by_role("button", name="Sign out").click()
        expect(self.page.get_by_label("Token")).to_be_visible()

    def test_the_treemap_has_areas_in_proportion_to_sizes(self) -> None:
        sizes = {"a/f": 5000, "b/c/f": 2500, "d/f": 1000, "e/f": 500, "top": 1000}
        for path, size in sizes.items():
            (self.cluster.root / path).parent.mkdir(parents=True, exist_ok=True)
            (self.cluster.root / path).write_bytes(bytes(size))
        with (self.cluster.root / "sparse").open("wb") as file:
            file.truncate(1 << 40)
        self.follow("Files")
        expect(self.panel("Space usage")).to_contain_text("9.8 KiB")
        tiles = self.panel("Space map").locator(".treemap > *")
        expect(tiles).to_have_text(
            ["a4.9 KiB", "b2.4 KiB", "d1000 B", "top1000 B", "e500 B"]
        )
        shares = tiles.evaluate_all(
            """tiles => tiles.map(tile => tile.offsetWidth * tile.offsetHeight
                / tile.parentNode.offsetWidth / tile.parentNode.offsetHeight)"""
        )
        for share, size in zip(shares, sorted(sizes.values())[::-1], strict=True):
            self.assertAlmostEqual(share, size / 10_000, delta=0.01)
        self.screenshot("treemap")
        tiles.nth(1).click()
        expect(tiles).to_have_text(["c2.4 KiB"])

    def test_erasure_coding_shows_its_saving_and_its_risk(self) -> None:
        (self.cluster.directory / "large").write_bytes(b"x" * (1 << 20))
        self.cluster.run(f"fs {self.cluster.find} put large /large")
        self.cluster.run(f"fs {self.cluster.find} setec --wait 2+1 /")
        cells = self.panel("Erasure coding").get_by_role("cell")
        shown = ["2+1", "1.0 MiB in 1 block", "1.5 MiB"]
        expect(cells).to_have_text([*shown, "0", "0", "1"])
        self.cluster.datanodes[0].process.kill()
        expect(cells).to_have_text([*shown, "1", "1", "0"])
        self.follow("/large")
        expect(self.panel("Blocks")).to_contain_text("1 of 2erasure-coded")

    def test_health_covers_the_other_partitions(self) -> None:
        self.cluster.add_partition("logs")
        with (self.cluster.root / "logs/file").open("wb", buffering=0) as file:
            file.write(b"data")
            os.fsync(file)
        expect(self.panel("Partitions")).to_contain_text("/logs")
        expect(self.page.get_by_label("Health")).to_have_text("Healthy")
        for datanode in self.cluster.datanodes:
            datanode.process.kill()
        expect(self.page.get_by_label("Health")).to_contain_text(
            "1 missing block in partition /logs"
        )

    def test_new_files_appear_as_text_and_in_pages(self) -> None:
        self.follow("Files")
        entries = self.panel("Entries")
        expect(entries).to_contain_text("This directory is empty")
        names = {
            b"<img src=x onerror=alert(1)>": "<img src=x onerror=alert(1)>",
            b'"); $path $& #?%41+': '"); $path $& #?%41+',
            b"a\xff": r"a\xff",
            b"a\xfe": r"a\xfe",
            rb"a\xff": r"a\\xff",
            "\u202eb\n\u00e9".encode(): "\\u{202e}b\\n\u00e9",
        }
        for size, name in enumerate(names, 10):
            (self.cluster.root / os.fsdecode(name)).write_bytes(b"x" * size)
        many = self.cluster.root / "many"
        many.mkdir()
        for number in range(130):
            (many / f"f{number:03}").touch()
        expect(entries.locator("tbody tr")).to_have_count(len(names) + 1)
        expect(self.panel("Space usage")).to_contain_text("75 B")
        expect(self.panel("Largest subdirectories")).to_contain_text("130 files")
        (many / "f000").write_bytes(b"x" * 2048)
        expect(entries.locator("tbody tr", has_text="many")).to_contain_text("2.0 KiB")
        self.screenshot("files")
        for size, shown in enumerate(names.values(), 10):
            self.follow(shown)
            expect(self.panel("Attributes")).to_contain_text(f"{size} bytes")
            self.page.go_back()

        self.follow("many")
        listed = entries.locator("tbody a")
        expect(listed).to_have_text([f"f{n:03}" for n in range(100)])
        self.follow("Next page")
        expect(listed).to_have_text([f"f{n:03}" for n in range(100, 130)])
        self.page.get_by_label("Names starting with").fill("f07")
        self.page.keyboard.press("Enter")
        expect(listed).to_have_text([f"f{n:03}" for n in range(70, 80)])
        shutil.rmtree(many)
        expect(self.panel("Attributes")).to_contain_text("No such file")

    def test_the_editor_follows_explains_and_diagnoses(self) -> None:
        self.page.emulate_media(color_scheme="dark")
        self.follow("Query")
        expect(self.panel("Schema")).to_contain_text("fqpath")
        self.page.keyboard.type("? fqp")
        self.page.keyboard.press("Tab")
        expect(self.page.get_by_label("Query text")).to_have_value(
            "? fqpath(Path, Ino)"
        )
        results = self.run_query("? sized(Path, Size) :- file(Path, _, Size);")
        expect(results).to_contain_text("No rows")
        for name in ("one", "two", "three"):
            (self.cluster.root / name).write_text(name)
        expect(results.locator("tbody a")).to_have_text(["/one", "/three", "/two"])
        self.screenshot("editor")
        (self.cluster.root / "three").unlink()
        expect(results.locator("tbody a")).to_have_text(["/one", "/two"])

        for text, proved in (
            ("? file(Path, Size) :- fqpath(Path, I), inode(I, Size: Size);", '"/two"'),
            ("dentry(1, Name, I), inode(I, Size: S) // a comment", '"two"'),
            ("? n(Uid, Bytes: sum<S>) :- file(_, I, S), inode(I, Uid: Uid);", "(0, 6)"),
            ("? namenode(Node: 1);", self.cluster.namenode.address),
            ("? big(N) :- usage(_), N := 9007199254740993;", "9007199254740993"),
        ):
            self.run_query(text).get_by_role("button", name="Why?").last.click()
            expect(self.proof.get_by_text("result", exact=True)).to_have_count(1)
            expect(self.proof).to_contain_text(proved)
            self.page.keyboard.press("Escape")

        self.run_query('? sys_relation("dentry");')
        expect(results).to_contain_text("1 row refreshing")
        self.run_query("? n(N) :- defaults(_), N in range(0, 3000);")
        expect(results).to_contain_text("Limited to 1,000 rows")
        results.locator("th button").click()
        expect(results.locator("td").first).to_have_text("2999")
        self.run_query("? dentry(1, Name);")
        self.page.get_by_label("Explain").check()
        expect(results.locator(".plan")).to_contain_text("dentry")
        self.page.get_by_label("Changes").check()
        expect(results).to_contain_text("Newest first")
        (self.cluster.root / "one").unlink()
        expect(results.get_by_role("row", name="removed")).to_contain_text("one")
        self.run_query("? inod(I);")
        expect(results.get_by_role("alert")).to_contain_text("unknown relation inod")

    def test_partitions_are_listed_browsed_and_queried(self) -> None:
        namenode = self.cluster.add_partition("logs")
        for path in ("top", "logs/inner"):
            (self.cluster.root / path).write_text(path)
        expect(self.panel("Partitions")).to_contain_text(namenode.address)
        self.screenshot("partitions")
        self.follow("/logs")
        expect(self.panel("Entries").get_by_role("link", name="inner")).to_be_visible()

        self.follow("Query")
        paths = self.run_query("? paths(Path) :- file(Path, _, _);").locator("tbody tr")
        expect(paths).to_have_count(2)
        paths.first.get_by_role("button", name="Why?").click()
        expect(self.proof).to_contain_text("derived")
        self.page.keyboard.press("Escape")
        text = "? n(Bytes: sum<S>, Text: '=1;2', Quoted: \"'=1\") :- file(_, _, S), S != 0644;"
        expect(self.run_query(text).get_by_role("alert")).to_contain_text("0o644")
        results = self.run_query(f"allow_error('mode'); {text}")
        expect(results.locator("tbody td").first).to_have_text("13 B")
        with self.page.expect_download() as download:
            results.get_by_role("button", name="Download CSV").click()
        self.assertEqual(
            download.value.path().read_bytes(),
            b"Bytes,Text,Quoted\r\n13,\"'=1;2\",''=1\r\n",
        )
        self.follow("Files")
        expect(self.panel("Largest subdirectories")).to_contain_text("1 file, 10 B")
        self.follow("Query")
        # While the file page is still shown, the menu leads to a directory.
        expect(self.page.get_by_label("Query text")).to_be_visible()
        self.page.get_by_label("Partition", exact=True).select_option("/logs")
        paths = self.run_query("? paths(Path) :- file(Path, _, _);").locator("tbody a")
        expect(paths).to_have_text(["/logs/inner"])

        self.page.get_by_label("Partition", exact=True).select_option("/")
        self.follow("Cluster")
        namenode.process.kill()
        expect(self.page.get_by_text("1 partition down")).to_be_visible()

    def test_sign_in_and_outages(self) -> None:
        namenode, status = self.cluster.namenode, self.page.get_by_role("status")
        self.assertNotIn(namenode.token, self.page.url)
        self.page.get_by_role("button", name="Sign out").click()
        self.page.get_by_label("Token").fill(self.cluster.mount.token)
        self.page.keyboard.press("Enter")
        expect(self.page.get_by_role("alert")).to_contain_text("not the console token")
        self.screenshot("login")
        self.page.get_by_label("Token").fill(namenode.token)
        self.page.keyboard.press("Enter")
        expect(status).to_contain_text("Leader")

        # A server that hangs is noticed by its missing heartbeats.
        self.page.clock.install()
        self.page.reload()
        expect(self.page.get_by_label("Health")).to_have_text("Healthy")
        namenode.process.send_signal(signal.SIGSTOP)
        self.page.clock.fast_forward(20_000)
        expect(status).to_have_text("Disconnected")
        expect(self.page.get_by_label("Health")).to_be_hidden()
        self.screenshot("disconnected")
        namenode.process.send_signal(signal.SIGCONT)
        expect(status).to_contain_text("Leader")
        self.errors = [e for e in self.errors if "401" not in e and "Abort" not in e]
