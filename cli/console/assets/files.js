// The file browser. Directory entries and blocks are paged by key, so a page stays small at any size.

import { accumulate, fetchRows, named, records } from "./api.js";
import { badge, bar, button, facts, h, href, placeholder, svg } from "./dom.js";
import { count, fraction, plural, printable, size, time } from "./format.js";
import { historyCard } from "./history.js";
import { literal } from "./overlog.js";
import { panel } from "./panel.js";
import { openProof } from "./proof.js";
import { table } from "./table.js";
import { treemap } from "./treemap.js";

/** @import { Query, Row, Value } from "./api.js" */
/** @import { Context } from "./main.js" */
/** @typedef {{path: string, prefix: string, from: string, offset: bigint, count: bigint, snapshot: Snapshot}} Position */
/** @typedef {{at?: string, top?: string}} Snapshot The ID and directory of the snapshot that is browsed, if any. */

const PAGE_ROWS = 100;

/** @type {(path: string, label?: string) => HTMLElement} */
export const fileLink = (path, label = path) => h("a", { href: href("files", { path }) }, printable(label));

/** @type {(position: Position, name: string) => string} */
const entryAddress = ({ path, snapshot }, name) =>
  href("files", { path: `${path === "/" ? "" : path}/${name}`, ...snapshot });

/** @type {(position: Position, name: string) => HTMLElement} */
const entryLink = (position, name) => h("a", { href: entryAddress(position, name) }, printable(name));

/** @type {(id: string, position: Position, tree?: boolean) => Query} A snapshot does not change, and lies within one partition. */
function queryAt(id, position, tree = false) {
  const [query, { at }] = [named(id, position), position.snapshot];
  return at ? { ...query, text: `at_snapshot(${at});\n${query.text}`, mode: "rows" } : { ...query, tree };
}

/** @type {Map<string, string>} The names of users and groups. Only the root partition has the accounts. */
let accountNames = new Map();

/** @type {(leaving: AbortSignal) => Promise<boolean>} Returns whether the names have changed. */
async function loadAccounts(leaving) {
  const result = await fetchRows(named("accounts"), leaving);
  if (typeof result === "string") return false;
  const before = accountNames;
  accountNames = new Map(result.rows.map(([isGroup, id, name]) => [`${isGroup},${id}`, name]));
  return before.size !== accountNames.size || [...before].some(([key, name]) => accountNames.get(key) !== name);
}

/** @type {(row: Row) => string} */
const owner = ({ Uid, Gid }) =>
  printable(`${accountNames.get(`false,${Uid}`) ?? Uid}:${accountNames.get(`true,${Gid}`) ?? Gid}`);

/** @param {Position} position */
function spaceMap(position) {
  return panel("Space map", queryAt("areas", position, true), (rows) => {
    const total = rows.find(({ Name }) => Name === "")?.Bytes;
    if (!total) return [placeholder("No data.")];
    const parts = rows.filter(({ Name }) => Name !== "");
    const rest = parts.reduce((left, { Bytes }) => left - Bytes, total);
    /** @type {(element: HTMLElement, name: string, bytes: Value) => import("./treemap.js").Tile} */
    const tile = (element, name, bytes) => {
      element.title = `${name}: ${size(bytes)}`;
      element.append(h("span", {}, name), h("span", "muted", size(bytes)));
      return { element, size: Number(bytes) };
    };
    const tiles = parts.map(({ Name, Bytes }) =>
      tile(h("a", { href: entryAddress(position, Name) }), printable(Name), Bytes),
    );
    return [treemap(rest > 0 ? [...tiles, tile(h("div"), "Other entries", rest)] : tiles)];
  });
}

/** @param {string} kind */
function icon(kind) {
  const d = kind === "dir" ? "M1.5 3h4.5l1.5 2h7v8.5h-13z" : "M3.5 1.5h6l3 3v10h-9zM9.5 1.5v3h3";
  return svg("svg", { class: `icon ${kind}`, viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d }));
}

/**
 * @param {Position} position
 * @param {Value | undefined} next The first key of the next page.
 */
function pager({ path, prefix, from, snapshot }, next) {
  const links = [];
  if (from !== prefix) links.push(h("a", { href: href("files", { path, prefix, ...snapshot }) }, "First page"));
  if (next !== undefined)
    links.push(h("a", { href: href("files", { path, prefix, from: next, ...snapshot }) }, "Next page"));
  return links.length ? [h("footer", {}, ...links)] : [];
}

/** @param {Position} position */
function directoryPanels(position) {
  const { path, prefix, from, snapshot } = position;
  /** @type {(id: string) => Query} The totals of a directory include the partitions below it. */
  const ofTree = (id) => queryAt(id, position, true);
  /** @type {Map<string, Row>} The subdirectories, as the partitions that serve them describe them. */
  let subdirectories = new Map();
  /** @type {(name: string) => string} */
  const total = (name) => (subdirectories.has(name) ? size(subdirectories.get(name)?.Bytes) : "");
  /** @type {(cell: (row: Row) => string | HTMLElement) => (row: Row) => string | HTMLElement} */
  const attribute = (cell) => (listed) => {
    // For the top directory of another partition, the listing has only a placeholder.
    const row = listed.IsPlaceholder ? subdirectories.get(listed.Name) : listed;
    return row ? cell(row) : "";
  };
  /** @type {(rows: Row[]) => HTMLElement} */
  const entries = table([
    ["Name", (row) => h("span", "entry", icon(row.Kind), entryLink(position, row.Name)), "name"],
    ["Size", ({ Name, Kind, Size }) => (Kind === "file" ? size(Size) : Kind === "dir" ? total(Name) : Kind), "numeric"],
    ["Mode", attribute((row) => h("code", {}, row.Permissions)), "muted"],
    ["Owner", attribute(owner), "muted"],
    ["Modified", attribute((row) => time(row.Modified)), "muted"],
  ]);
  /** @type {(empty: string) => (rows: Row[]) => Element[]} */
  const ranking = (empty) => (rows) => {
    if (rows.length === 0) return [placeholder(empty)];
    return rows.map(({ Name, Files, Bytes }) => {
      const amount = h("span", "muted", Files === undefined ? "" : `${plural(Files, "file")}, `, size(Bytes));
      return h("div", "rank", entryLink(position, Name), amount, bar(fraction(Bytes, rows[0].Bytes)));
    });
  };
  /** @type {Row[]} */
  let shown = [];
  const listing = panel("Entries", queryAt("entries", position), (rows) => {
    shown = rows.slice(0, PAGE_ROWS);
    return [
      rows.length ? entries(shown) : placeholder(from ? "No name matches." : "This directory is empty."),
      ...pager(position, rows[PAGE_ROWS]?.Name),
    ];
  });
  /** @param {Row[]} rows */
  function showSizes(rows) {
    subdirectories = new Map(rows.map((row) => [row.Name, row]));
    entries(shown);
  }
  // The sizes have their own query, so the listing does not fail with them or wait for them.
  const sizes = {
    query: ofTree("sizes"),
    page: accumulate((result) => showSizes(records(result))),
    fail: () => showSizes([]),
  };
  const label = "Names starting with";
  const filter = h("input", { type: "search", value: prefix, placeholder: `${label}\u2026`, ariaLabel: label });
  filter.onkeydown = (event) => {
    if (event.key === "Enter") location.hash = href("files", { path, prefix: filter.value, ...snapshot });
  };
  listing.element.querySelector("h2")?.after(filter);
  return [
    listing,
    sizes,
    panel("Space usage", ofTree("totals"), (rows) =>
      rows.map((row) =>
        facts([
          ["Total size", size(row.Bytes)],
          ["Allocated", size(row.Allocated)],
          ["Files", count(row.Files)],
          ["Directories", count(row.Dirs)],
        ]),
      ),
    ),
    spaceMap(position),
    panel("Largest subdirectories", ofTree("subdirectories"), ranking("No subdirectories.")),
    panel("Largest files here", queryAt("largest", position), ranking("No files.")),
  ];
}

/** @param {Position} position */
function blocksPanel(position) {
  /** @type {(replica: Value[]) => HTMLElement} */
  const replica = ([node, address]) => badge(`${node} at ${printable(address)}`);
  /** @type {(row: Row) => HTMLElement} */
  const holders = ({ Have, Replicas }) =>
    Have > Replicas.length ? badge("erasure-coded", "info") : h("span", "badges", ...Replicas.map(replica));
  /** @type {(have: number, want: Value) => HTMLElement} */
  const health = (have, want) => badge(`${have} of ${want}`, have >= want ? "good" : have ? "warn" : "bad");
  /** @type {(rows: Row[]) => HTMLElement} */
  const blocks = table([
    ["Offset", (row) => size(row.Offset), "numeric"],
    ["Length", (row) => size(row.Length), "numeric"],
    ["Block", (row) => String(row.Block)],
    ["Replicas", (row) => health(row.Have, row.Want)],
    ["DataNodes", holders],
    ["", (row) => button("Why?", () => openProof(`? replicas(${row.Block}, Have, Want);`), "link"), "action"],
  ]);
  return panel("Blocks", queryAt("blocks", position), (rows) => [
    rows.length ? blocks(rows.slice(0, PAGE_ROWS)) : placeholder("This file has no blocks."),
    ...pager(position, rows[PAGE_ROWS]?.Offset),
  ]);
}

/** @param {Row} inode */
function describe(inode) {
  /** @type {[string, string][]} */
  const pairs = [
    ["Type", inode.Kind === "dir" ? "directory" : inode.Kind],
    ["Inode", String(inode.Ino)],
    ["Mode", inode.Permissions],
    ["Owner", owner(inode)],
  ];
  if (inode.Kind === "file") pairs.push(["Size", plural(inode.Size, "byte")], ["Allocated", size(inode.Allocated)]);
  if (inode.Kind !== "dir") pairs.push(["Modified", time(inode.Modified)], ["Links", count(inode.Nlink)]);
  for (const target of inode.Target) pairs.push(["Target", printable(target)]);
  return facts(pairs);
}

/** @param {Context} context */
export function filesPage({ feed, parameters, leaving }) {
  const names = (parameters.get("path") ?? "").split("/").filter(Boolean);
  const path = `/${names.join("/")}`;
  const prefix = parameters.get("prefix") ?? "";
  const from = parameters.get("from") ?? prefix;
  const at = /^\d{1,18}$/.exec(parameters.get("at") ?? "")?.[0];
  const top = parameters.get("top") ?? "/";
  /** @type {Snapshot} */
  const snapshot = at ? { at, top } : {};
  const offset = BigInt(/^\d+$/.test(from) ? from : 0);
  const position = { path, prefix, from, offset, count: BigInt(PAGE_ROWS + 1), snapshot };

  const content = h("div");
  /** @type {string | undefined} */
  let shownKind;
  /** @type {Value | undefined} */
  let shownInode;
  const history = at ? [] : [historyCard(path, () => shownInode, leaving)];
  const attributes = panel("Attributes", queryAt("attributes", position), ([inode]) => {
    shownInode = inode?.Ino;
    if (inode?.Kind !== shownKind) layOut(inode?.Kind);
    if (inode) return [describe(inode)];
    if (at) return [placeholder("The snapshot has no such file or directory.")];
    const whyNot = button("Why not?", () => openProof(`? fqpath(${literal(path)}, Ino);`), "link");
    return [h("p", "placeholder", "No such file or directory. ", whyNot)];
  });
  /** @param {string | undefined} kind */
  function layOut(kind) {
    shownKind = kind;
    const specific = kind === "dir" ? directoryPanels(position) : kind === "file" ? [blocksPanel(position)] : [];
    const panels = [...specific, attributes];
    const [main, ...side] = panels.flatMap((each) => ("element" in each ? [each.element] : []));
    const first = h("div", "stack", main, ...history);
    content.replaceChildren(side.length ? h("div", "split", first, h("div", "stack", ...side)) : first);
    feed.set(panels);
  }
  layOut(undefined);
  // The panels do not wait for the names, because the root partition may be down.
  loadAccounts(leaving).then((hasChanged) => hasChanged && layOut(shownKind));

  /** @type {(path: string, label: string) => HTMLElement} The directories above a snapshot are the live ones. */
  const crumb = (path, label) =>
    h("a", { href: href("files", { path, ...(path.length >= top.length && snapshot) }) }, printable(label));
  const crumbs = names.map((name, index) => crumb(`/${names.slice(0, index + 1).join("/")}`, name));
  const notice = at ? [badge("Snapshot", "info"), fileLink(path, "Show the present")] : [];
  const jump = h("input", { placeholder: "Go to path\u2026", ariaLabel: "Go to path", spellcheck: false });
  jump.onkeydown = (event) => {
    if (event.key === "Enter") location.hash = href("files", { path: jump.value });
  };
  return [h("div", "title", h("h1", "crumbs", crumb("/", "Files"), ...crumbs), ...notice, jump), content];
}
