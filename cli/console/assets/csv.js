// Saves a result as a CSV file.

import { h } from "./dom.js";
import { literal } from "./overlog.js";

/** @import { Result, Value } from "./api.js" */

/** @param {Value} value */
function field(value) {
  // A spreadsheet would evaluate text that starts like a formula. Quoting the quote keeps different texts apart.
  const text = typeof value === "string" ? value.replace(/^[=+\-@'\t\r]/, "'$&") : literal(value);
  // In some locales, a spreadsheet also splits cells at semicolons and tabs.
  return /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

/** @param {Result} result */
export function download({ columns, rows }) {
  const lines = [columns, ...rows].map((row) => `${row.map(field).join(",")}\r\n`);
  const href = URL.createObjectURL(new Blob(lines, { type: "text/csv" }));
  h("a", { href, download: "boomfs-query.csv" }).click();
  URL.revokeObjectURL(href);
}
