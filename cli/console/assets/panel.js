// A card that shows the result of a query and links to it in the editor.

import { accumulate, records } from "./api.js";
import { failure, h, href, placeholder, update } from "./dom.js";
import { duration } from "./format.js";
import { table } from "./table.js";

/** @import { Consumer, Query, Row } from "./api.js" */
/** @import { Column } from "./table.js" */
/** @typedef {Consumer & {element: HTMLElement}} Panel */

/** A panel says how old its rows are from this age on. */
const OLD_SECONDS = 4;

setInterval(() => {
  for (const label of document.querySelectorAll("time.age")) {
    const seconds = Math.floor((Date.now() - Date.parse(label.getAttribute("datetime") ?? "")) / 1000);
    label.textContent = seconds >= OLD_SECONDS ? `${duration(seconds)} old` : "";
  }
}, 1000);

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
  const age = h("time", "age muted");
  const header = h("header", {}, h("h2", {}, title), age, link);
  return {
    query,
    element: h("section", { className: "card", ariaLabel: title }, header, body),
    page: accumulate((result) => {
      if (query.mode === "poll") Object.assign(age, { dateTime: new Date().toISOString(), textContent: "" });
      update(body, ...render(records(result)));
    }),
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
 * Shows a panel only while its query has rows, or has failed for good.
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
  /** @type {Panel["fail"]} */
  const fail = (message, retrying) => {
    shown.fail(message, retrying);
    shown.element.hidden &&= retrying;
  };
  return { ...shown, page, fail };
}
