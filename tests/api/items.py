"""Lists the public items of a source tree with their signatures, from rustdoc's JSON output."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]
# Other automatic traits follow from private fields, and callers do not rely on them.
AUTOMATIC_TRAITS = {"Send", "Sync"}


def document(tree: Path, target: Path) -> dict[str, Json]:
    """Runs rustdoc on the published libraries of a workspace, including their hidden items."""
    metadata = subprocess.check_output(
        ["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=tree
    )
    libraries = {
        package["name"]: library["name"]
        for package in json.loads(metadata)["packages"]
        for library in package["targets"]
        if package["publish"] != [] and library["kind"] == ["lib"]
    }
    outputs = {name: target / "doc" / f"{name}.json" for name in libraries.values()}
    for output in outputs.values():
        output.unlink(missing_ok=True)
    flags = "-Zunstable-options --output-format=json --document-hidden-items --cap-lints=allow"
    subprocess.run(
        [
            "cargo",
            "doc",
            "--quiet",
            "--locked",
            "--no-deps",
            "--lib",
            *(f"--package={name}" for name in libraries),
        ],
        cwd=tree,
        env=os.environ
        | {
            "RUSTC_BOOTSTRAP": "1",
            "RUSTDOCFLAGS": flags,
            "CARGO_TARGET_DIR": str(target),
        },
        check=True,
    )
    return {name: json.loads(output.read_text()) for name, output in outputs.items()}


def kind_of(item: Json) -> tuple[str, Any]:
    ((kind, details),) = item["inner"].items()
    return kind, details


class Workspace:
    """The documented crates of one source tree."""

    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        self.definitions = {
            (*summary["path"], summary["kind"]): (crate, crate["index"][number])
            for crate in crates.values()
            for number, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and number in crate["index"]
        }

    def items(self) -> dict[str, str]:
        """Maps each path that a program can name to its signature."""
        found: dict[str, str] = {}
        for name, crate in self.crates.items():
            for path, signature in self.walk(
                name, crate, crate["index"][str(crate["root"])]
            ):
                # A module and a function can have the same path.
                found[path] = max(signature, found.get(path, ""))
        return found

    def resolve(self, crate: Json, number: int | None) -> tuple[Json, Json] | None:
        """Finds an item that the workspace defines, also in another crate."""
        if item := crate["index"].get(str(number)):
            return crate, item
        summary = crate["paths"].get(str(number))
        return (
            self.definitions.get((*summary["path"], summary["kind"]))
            if summary
            else None
        )

    def words(self, crate: Json, value: Any) -> Iterator[str]:
        """Spells a type without lifetimes, and without the aliases and modules by which the source names it."""
        if isinstance(value, list):
            for element in value:
                yield from self.words(crate, element)
        elif isinstance(value, dict) and "path" in value:
            found = self.resolve(crate, value["id"])
            if found and (alias := found[1]["inner"].get("type_alias")):
                yield from self.words(found[0], alias["type"])
            else:
                summary = crate["paths"].get(str(value["id"]))
                yield summary["path"][-1] if summary else value["path"].split("::")[-1]
            yield from self.words(crate, value["args"])
        elif isinstance(value, dict):
            for key, part in value.items():
                if key in ("borrowed_ref", "slice", "tuple") or part is True:
                    yield key
                if key not in ("lifetime", "outlives", "modifier", "use"):
                    yield from self.words(crate, part)
        elif isinstance(value, str):
            yield value

    def signature(self, crate: Json, item: Json) -> str:
        def spell(value: Any) -> str:
            return " ".join(self.words(crate, value))

        kind, details = kind_of(item)
        if kind == "function":
            inputs = ", ".join(
                spell(parameter) for _, parameter in details["sig"]["inputs"]
            )
            future = "Future Output " if details["header"]["is_async"] else ""
            return f"({inputs}) -> {future}{spell(details['sig']['output'] or {'tuple': []})}"
        if kind in ("constant", "static", "assoc_const"):
            return spell(details["type"])
        if kind in ("struct", "enum", "trait"):
            return f"type {item['name']}"
        return spell(details) if kind == "struct_field" else ""

    def walk(self, path: str, crate: Json, item: Json) -> Iterator[tuple[str, str]]:
        yield path, self.signature(crate, item)
        kind, details = kind_of(item)
        if kind == "type_alias":
            if found := self.resolve(
                crate, details["type"].get("resolved_path", {}).get("id")
            ):
                yield from self.walk(path, *found)
        elif kind in ("module", "trait", "enum"):
            members = details["variants" if kind == "enum" else "items"]
            yield from self.members(path, crate, members)
            if kind == "trait":
                methods = (crate["index"][str(number)] for number in members)
                required = (
                    m["name"]
                    for m in methods
                    if not m["inner"].get("function", {}).get("has_body", True)
                )
                yield f"{path}::{{required methods}}", " ".join(sorted(required))
        elif kind in ("struct", "variant") and isinstance(details["kind"], dict):
            (fields,) = details["kind"].values()
            if isinstance(fields, dict):
                fields = fields["fields"] + [None] * fields["has_stripped_fields"]
            yield from self.members(path, crate, fields)
            if None not in fields and "non_exhaustive" not in item["attrs"]:
                yield (
                    f"{path}::{{literal}}",
                    " ".join(sorted(crate["index"][str(n)]["name"] for n in fields)),
                )
        if kind in ("struct", "enum"):
            blocks = [
                crate["index"][str(number)]["inner"]["impl"]
                for number in details["impls"]
            ]
            lacking = {
                block["trait"]["path"] for block in blocks if block["is_negative"]
            }
            yield from (
                (f"{path}::{{impl {name}}}", "") for name in AUTOMATIC_TRAITS - lacking
            )
            for block in blocks:
                yield from self.implementation(path, crate, block)

    def implementation(
        self, path: str, crate: Json, block: Json
    ) -> Iterator[tuple[str, str]]:
        if block["trait"] is None:
            yield from self.members(path, crate, block["items"])
        elif not block["blanket_impl"] and not block["is_synthetic"]:
            name = " ".join(self.words(crate, block["trait"]))
            if name != "StructuralPartialEq":
                yield f"{path}::{{impl {name}}}", ""

    def members(
        self, parent: str, crate: Json, numbers: list[int | None]
    ) -> Iterator[tuple[str, str]]:
        for item in filter(
            None, (crate["index"].get(str(number)) for number in numbers)
        ):
            kind, details = kind_of(item)
            if kind != "use":
                yield from self.walk(f"{parent}::{item['name']}", crate, item)
                continue
            path = parent if details["is_glob"] else f"{parent}::{details['name']}"
            if found := self.resolve(crate, details["id"]):
                yield from self.walk(path, *found)
            else:
                yield path, ""
