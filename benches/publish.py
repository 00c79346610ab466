"""Runs sections of docs/internals/BENCHMARKS.md, and replaces their tables with the output.

A section's commands are its `sh` block. Its results start at the line "Measured on".
If a command fails, the section stays unchanged.
"""

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
RESULTS = "\nMeasured on "


def sections(page: Path) -> dict[str, str]:
    """The text of each section that has results, by its anchor."""
    parts = re.split(r"\n(?=##+ )", page.read_text())
    return {
        "-".join(part.splitlines()[0].lower().split()[1:]): part
        for part in parts
        if RESULTS in part
    }


def machine() -> str:
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    model = re.sub(
        r"\((R|TM)\)| Processor| CPU| @", "", [*models, os.uname().machine][0]
    )
    describe = ["git", "rev-parse", "--short", "HEAD"]
    commit = subprocess.check_output(describe, cwd=ROOT, text=True).strip()
    return f"{os.cpu_count()} cores ({model}) at {commit}."


def run(commands: str) -> str:
    """Returns the output, and also prints it as it arrives."""
    output = ""
    shell = ["bash", "-euo", "pipefail", "-c", commands]
    with subprocess.Popen(
        shell, cwd=ROOT, stdout=subprocess.PIPE, text=True
    ) as process:
        for line in process.stdout or []:
            print(line, end="", flush=True)
            output += line
    if process.returncode != 0:
        sys.exit(
            f"these commands failed with exit code {process.returncode}:\n{commands}"
        )
    return output


def tables(output: str) -> str:
    """The tables in the output, without padding. Those with equal heads are merged."""
    lines = [
        " ".join(line.split()) for line in output.splitlines() if line.startswith("|")
    ]
    found: dict[str, list[str]] = {}
    rows: list[str] = []
    for line in lines:
        if re.fullmatch(r"[-| ]+", line):
            title = rows.pop()
            rows = found.setdefault(title, [title, re.sub(r"[- ]+", "---", line)])
        else:
            rows.append(line)
    return "\n\n".join("\n".join(table) for table in found.values())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sections", nargs="*", help="anchors; the default is all")
    parser.add_argument(
        "--page", type=Path, default=ROOT / "docs/internals/BENCHMARKS.md"
    )
    args = parser.parse_args()
    known = list(sections(args.page))
    if unknown := [name for name in args.sections if name not in known]:
        parser.error(
            f"there is no section {unknown[0]}; choose from {', '.join(known)}"
        )
    for name in args.sections or known:
        [commands] = re.findall(
            r"```sh\n(.*?)```", sections(args.page)[name], re.DOTALL
        )
        origin = machine()
        if not (results := tables(run(commands))):
            sys.exit(f"the commands of {name} printed no table")
        # The page may have been edited meanwhile.
        old = sections(args.page)[name]
        new = f"{old.partition(RESULTS)[0]}{RESULTS}{origin}\n\n{results}\n"
        args.page.write_text(args.page.read_text().replace(old, new))


if __name__ == "__main__":
    main()
