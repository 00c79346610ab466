// The snapshots of a partition, and the differences between two of them.

import { named } from "./api.js";
import { badge, h, href, placeholder } from "./dom.js";
import { fileLink } from "./files.js";
import { count, printable, size, time } from "./format.js";
import { tablePanel, unlessEmpty } from "./panel.js";

/** @import { Row, Value } from "./api.js" */
/** @import { Context } from "./main.js" */

/** The ID that stands for the live tree. */
const PRESENT = 2n ** 63n - 1n;
/** @type {Record<string, string>} */
const TONES = { created: "good", deleted: "bad", modified: "warn", renamed: "info" };

/** @type {(text: string, older: Value, newer: Value) => HTMLElement} */
const changesLink = (text, older, newer) =>
  h("a", { href: href("snapshots", { older: String(older), newer: String(newer) }) }, text);

/** @type {(row: Row) => HTMLElement} */
const browseLink = ({ Path, Name, Id }) =>
  h("a", { href: href("files", { path: Path, at: String(Id), top: Path }) }, printable(Name));

/** @type {(older: bigint, newer: bigint) => ReturnType<typeof tablePanel>} */
const differences = (older, newer) =>
  tablePanel("Differences", named("differences", { older, newer }), [
    ["Change", ({ Change }) => badge(Change, TONES[Change])],
    ["Path", (row) => printable(row.Path), "name"],
    ["New path", (row) => printable(row.NewPath), "name"],
    ["Type", (row) => String(row.Kind)],
    ["Old size", (row) => (row.Kind === "dir" || row.Change === "created" ? "" : size(row.OldSize)), "numeric"],
    ["New size", (row) => (row.Kind === "dir" || row.Change === "deleted" ? "" : size(row.NewSize)), "numeric"],
  ]);

/** @param {Context} context */
export function snapshotsPage({ feed, parameters }) {
  /** @type {(name: string) => bigint} */
  const id = (name) => BigInt(/^\d{1,19}$/.exec(parameters.get(name) ?? "")?.[0] ?? 0);
  const list = tablePanel("Snapshots", named("snapshots"), [
    ["Directory", (row) => fileLink(row.Path), "name"],
    ["Name", browseLink, "name"],
    ["Created", (row) => time(row.Created)],
    ["Exclusive", (row) => size(row.Bytes), "numeric"],
    ["Changes", ({ Older, Id }) => (Older ? changesLink("Since the previous", Older, Id) : "")],
    ["", ({ Id }) => changesLink("Until now", Id, PRESENT)],
  ]);
  const schedules = tablePanel("Schedules", named("schedules"), [
    ["Directory", (row) => fileLink(row.Path), "name"],
    ["Schedule", (row) => printable(row.Name), "name"],
    ["Kept", (row) => count(row.Keep), "numeric"],
    ["Last failure", (row) => printable(row.Errors[0] ?? ""), "name"],
  ]);
  const compared = id("older") ? [differences(id("older"), id("newer"))] : [];
  const panels = [...compared, list, unlessEmpty(schedules)];
  for (const { element } of panels) element.classList.add("wide");
  feed.set(panels);
  return [
    h("div", "title", h("h1", {}, "Snapshots")),
    h("div", "dashboard", ...panels.map(({ element }) => element)),
    placeholder("Take one with boomfs snapshot create DIR."),
  ];
}
