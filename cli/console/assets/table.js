// Tables that are updated in place.

import { h, update } from "./dom.js";

/** @import { Child } from "./dom.js" */
/**
 * @template T
 * @typedef {[heading: Child, cell: (row: T) => Child, className?: string]} Column
 */

/**
 * Returns a function that fills the table and returns its element.
 * @template T
 * @param {Column<T>[]} columns
 * @returns {(rows: T[]) => HTMLElement}
 */
export function table(columns) {
  const head = h("tr", {}, ...columns.map(([heading, , className]) => h("th", className, heading)));
  const body = h("tbody");
  const element = h("div", "scroll", h("table", {}, h("thead", {}, head), body));
  /** @type {(row: T) => HTMLElement} */
  const line = (row) => h("tr", {}, ...columns.map(([, cell, className]) => h("td", className, cell(row))));
  return (rows) => {
    update(body, ...rows.map(line));
    return element;
  };
}
