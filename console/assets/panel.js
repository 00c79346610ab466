// A card that shows the result of a query and links to it in the editor.

import { accumulate, records } from "./api.js";
import { failure, h, href, placeholder, update } from "./dom.js";
import { table } from "./table.js";

/** @import { Consumer, Query, Row } from "./api.js" */
/** @import { Column } from "./table.js" */
/** @typedef {Consumer & {element: HTMLElement}} Panel */

/** @param {Query} query */
export function editorLink({ text, mode, order = [], limit }) {
  const sorting = order.map(([column, descending]) => [descending ? "desc" : "asc", column]);
  return href("query", [["q", text], ["mode", mode], ...sorting, ...(limit ? [["limit", String(limit)]] : [])]);
}

/**
 * @param {string} title
 * @param {Query} query
 * @param {(rows: Row[]) => Element[]} render
 * @returns {Panel}
 */
export function panel(title, query, render) {
  const link = h("a", { className: "source", href: editorLink(query), title: query.text }, "Query");
  const body = h("div", "content", placeholder("Loading\u2026"));
  return {
    query,
    element: h("section", { className: "card", ariaLabel: title }, h("header", {}, h("h2", {}, title), link), body),
    page: accumulate((result) => update(body, ...render(records(result)))),
    fail(message, retrying) {
      if (!retrying) update(body, failure(message));
    },
  };
}

/**
 * @param {string} title
 * @param {Query} query
 * @param {Column<Row>[]} columns
 */
export function tablePanel(title, query, columns) {
  const render = table(columns);
  return panel(title, query, (rows) => {
    const more = h("a", { href: editorLink({ ...query, limit: undefined }) }, "Show more");
    return [render(rows), ...(rows.length === query.limit ? [h("footer", {}, more)] : [])];
  });
}

/**
 * Shows a panel only while its query has rows.
 * @param {Panel} shown
 * @returns {Panel}
 */
export function unlessEmpty(shown) {
  const toggle = accumulate(({ rows }) => {
    shown.element.hidden = rows.length === 0;
  });
  shown.element.hidden = true;
  /** @type {Panel["page"]} */
  const page = (page) => {
    shown.page(page);
    toggle(page);
  };
  return { ...shown, page };
}
