// The records of the change log for one path. They are read from disk, so only on request.

import { fetchRows, named, records } from "./api.js";
import { button, failure, h, placeholder } from "./dom.js";
import { printable, time } from "./format.js";
import { compare, literal } from "./overlog.js";
import { editorLink } from "./panel.js";
import { table } from "./table.js";

/** @import { Row, Value } from "./api.js" */

/**
 * @param {string} path
 * @param {() => Value | undefined} inode The inode that the path names now. Its changes under other names are shown too.
 * @param {AbortSignal} leaving
 */
export function historyCard(path, inode, leaving) {
  /** @type {(rows: Row[]) => HTMLElement} */
  const changes = table([
    ["Time", (row) => time(row.Time), "muted"],
    ["Action", (row) => String(row.Action)],
    ["Path", (row) => printable(row.Path), "name"],
    ["New path", (row) => printable(row.NewPath), "name"],
    ["User", (row) => printable(row.User)],
    ["Client", (row) => printable(row.Client), "muted"],
  ]);
  const body = h("div", "content");
  async function load() {
    const ino = inode();
    const query = named("path_history", { path });
    body.replaceChildren(placeholder("Loading\u2026"));
    /** @type {Map<string, Row>} */
    const found = new Map();
    // The NameNodes filter the log only for a query with a single condition.
    for (const part of ino === undefined ? [query] : [query, named("history", { ino })]) {
      const result = await fetchRows(part, leaving);
      if (typeof result === "string") return body.replaceChildren(failure(result));
      for (const row of records(result)) found.set(literal(Object.values(row)), row);
    }
    const newestFirst = [...found.values()].sort((a, b) => compare([b.Time, b.Sequence], [a.Time, a.Sequence]));
    const rows = newestFirst.slice(0, query.limit);
    const all = h("a", { href: editorLink({ ...query, limit: undefined }) }, "Open as a query");
    body.replaceChildren(rows.length ? changes(rows) : placeholder("No change is recorded."), h("footer", {}, all));
  }
  const header = h("header", {}, h("h2", {}, "History"), button("Show history", load, "link"));
  return h("section", { className: "card", ariaLabel: "History" }, header, body);
}
