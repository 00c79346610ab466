// The page of one DataNode.

import { named } from "./api.js";
import { badge, facts, h, href, placeholder } from "./dom.js";
import { fileLink } from "./files.js";
import { count, printable, size } from "./format.js";
import { panel, tablePanel, unlessEmpty } from "./panel.js";

/** @import { Row, Value } from "./api.js" */
/** @import { Context } from "./main.js" */

/** @type {(node: Value) => HTMLElement} */
export const datanodeLink = (node) => h("a", { href: href("datanode", { node: String(node) }) }, String(node));

/** @type {(row: Row) => HTMLElement} */
export const replicaBadge = ({ Have, Want }) => badge(`${Have} of ${Want}`, Have ? "warn" : "bad");

/** @param {Context} context */
export function datanodePage({ feed, parameters }) {
  const node = BigInt(/^\d{1,18}$/.exec(parameters.get("node") ?? "")?.[0] ?? 0);
  const summary = panel("Summary", named("datanode", { node }), ([row]) => {
    if (!row) return [placeholder("No such DataNode.")];
    const [host, rack] = row.Site[0] ?? ["", ""];
    return [
      facts([
        ["State", row.Live ? badge("live", "good") : badge("dead", "bad")],
        ["Address", printable(row.Address)],
        ["Host", printable(host)],
        ["Rack", printable(rack)],
        ["Replicas", count(row.Replicas)],
        ["Used by replicas", row.Live ? size(row.Used) : ""],
        ["Free", row.Live ? size(row.Free) : ""],
      ]),
    ];
  });
  const details = [
    tablePanel("Files that depend on it", named("dependent", { node }), [
      ["File", (row) => fileLink(row.Path), "name"],
      ["Replicas elsewhere", replicaBadge],
    ]),
    tablePanel("Disks", named("disks", { node }), [
      ["Disk", (row) => String(row.Disk)],
      ["Capacity", (row) => size(row.Capacity), "numeric"],
      ["Free", (row) => size(row.Free), "numeric"],
      ["Current scrub", (row) => `${row.Percent}%`, "numeric"],
      ["Corrupt replicas", (row) => count(row.Bad), "numeric"],
    ]),
    tablePanel("Most read files", named("most_read", { node }), [
      ["File", (row) => fileLink(row.Path), "name"],
      ["Rate", (row) => `${size(row.Rate)}/s`, "numeric"],
    ]),
    tablePanel("Files with their only replica here", named("only_replica", { node }), [
      ["File", (row) => fileLink(row.Path), "name"],
    ]),
  ].map(unlessEmpty);
  const panels = [summary, ...details];
  feed.set(panels);
  return [
    h("div", "title", h("h1", {}, `DataNode ${node}`)),
    h("div", "dashboard", ...panels.map(({ element }) => element)),
  ];
}
