"""publish.py replaces the results of a section, and nothing else."""

import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

PUBLISH = Path(__file__).resolve().parent.parent / "publish.py"
OLD = "| Old |\n|---|\n| 1 |"
TWO_RUNS = """cd benches
for n in 1234.5 0.125; do
    python3 -Bc "import table; table.head('A', 'B'); print('progress'); table.row('x', $n)"
done"""


def page(commands: str, results: str) -> str:
    section = f"Method.\n\n```sh\n{commands}\n```\n\nMeasured on it.\n\n"
    return f"# Title\n\n## One part\n\n{section}{results}\n\n## Two\n\n{section}{OLD}\n"


def publish(commands: str, section: str = "one-part") -> tuple[int, str]:
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "page.md")
        file.write_text(page(commands, OLD))
        command: list[str | Path] = [sys.executable, PUBLISH, "--page", file, section]
        done = subprocess.run(command, capture_output=True, check=False, timeout=60)
        return done.returncode, re.sub(r"on \d+ cores .*", "on it.", file.read_text())


class Publish(unittest.TestCase):
    def test_tables_with_equal_heads_replace_the_results(self) -> None:
        merged = "| A | B |\n|---|---|\n| x | 1,234 |\n| x | 0.12 |"
        self.assertEqual(publish(TWO_RUNS), (0, page(TWO_RUNS, merged)))

    def test_a_failure_changes_nothing(self) -> None:
        for commands in [f"{TWO_RUNS}\nfalse\ntrue", "echo no table"]:
            self.assertEqual(publish(commands), (1, page(commands, OLD)))
        self.assertEqual(publish(TWO_RUNS, "three"), (2, page(TWO_RUNS, OLD)))
