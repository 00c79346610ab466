"""Checks that the working tree has every public Rust item of some releases.

It compares paths, signatures, trait implementations, the fields that a struct literal
needs and the methods that a trait requires. It ignores lifetimes, bounds and new enum
variants. Hidden items count too, unlike for cargo-semver-checks.
"""

import argparse
import re
import subprocess
import sys
from pathlib import Path

from items import Workspace, document

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / "target/api"
EXCEPTIONS = Path(__file__).with_name("changed.txt")


def released(commit: str) -> dict[str, str]:
    tree = TARGET / commit
    tree.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    # Some releases have the same version. New times keep Cargo from confusing them.
    subprocess.run(["tar", "--extract", "--touch"], input=archive, cwd=tree, check=True)
    return Workspace(document(tree, TARGET)).items()


def breaks(old: dict[str, str], new: dict[str, str]) -> dict[str, str]:
    """Describes each released item that is gone or differs, without its members."""
    # A renamed type is the same type if its released path leads to it.
    former = {
        new[path].removeprefix("type "): signature.removeprefix("type ")
        for path, signature in old.items()
        if new.get(path, "").startswith("type ")
        and signature.startswith("type ")
        and new[path] != signature
    }

    def canonical(text: str) -> str:
        return re.sub(r"(?<!:)\b\w+", lambda word: former.get(word[0], word[0]), text)

    current = {canonical(path): canonical(text) for path, text in new.items()}
    found = {
        path: f"was `{text}`, is `{new[path]}`" if path in new else "is gone"
        for path, text in old.items()
        if current.get(canonical(path)) != canonical(text)
    }
    return {
        path: text
        for path, text in found.items()
        if path.rpartition("::")[0] not in found
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commits", nargs="+")
    commits = parser.parse_args().commits
    exceptions = EXCEPTIONS.read_text().splitlines()
    current, errors = Workspace(document(ROOT, TARGET)).items(), []
    for commit in commits:
        items = released(commit)
        found = breaks(items, current)
        listed = {
            line.split(" ", 1)[1] for line in exceptions if line.startswith(commit)
        }
        print(
            f"{commit}: {len(items)} items, {len(found)} changed, {len(listed)} listed",
            flush=True,
        )
        errors += [
            f"{commit} {path} {found[path]}" for path in sorted(found.keys() - listed)
        ]
        errors += [
            f"{commit} {path} is unchanged; remove it from {EXCEPTIONS.name}"
            for path in listed - found.keys()
        ]
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main()
