// Overlog text: literals, syntax highlighting, and narrowing a query to one of its rows.

import { h } from "./dom.js";
import { printable } from "./format.js";

/** @import { Value } from "./api.js" */

const TOKEN_KINDS = {
  comment: /\/\/.*|\/\*[\s\S]*?\*\//,
  string: /"(?:[^"\\\n]|\\.)*"?|'(?:[^'\\\n]|\\.)*'/,
  number: /\d\w*(?:\.\d\w*)?/,
  keyword: /(?:notin|not|in|true|false)\b|:-|:=|\?-?/,
  relation: /[a-z][\w#]*(?=[(<])/,
  word: /\w+/,
  space: /\s+/,
  symbol: /./,
};
const TOKEN = new RegExp(
  Object.values(TOKEN_KINDS)
    .map((pattern) => `(${pattern.source})`)
    .join("|"),
  "gu",
);

/** @param {string} source */
function tokenize(source) {
  return [...source.matchAll(TOKEN)].map((match) => ({
    kind: Object.keys(TOKEN_KINDS)[match.slice(1).findIndex(Boolean)],
    text: match[0],
    start: match.index,
    end: match.index + match[0].length,
  }));
}

/** @type {(source: string) => HTMLElement[]} */
export const highlight = (source) => tokenize(source).map(({ kind, text }) => h("span", `token-${kind}`, text));

/**
 * @param {Value} value
 * @returns {string}
 */
export function literal(value) {
  if (typeof value === "string") return `"${printable(value).replaceAll('"', '\\"')}"`;
  if (typeof value === "number") return /^-?\d+$/.test(String(value)) ? `${value}.0` : String(value);
  return Array.isArray(value) ? `[${value.map(literal).join(", ")}]` : String(value);
}

/**
 * Orders values of one type as the engine does, except for strings outside ASCII.
 * @param {Value} a
 * @param {Value} b
 * @returns {number}
 */
export function compare(a, b) {
  if (!Array.isArray(a) || !Array.isArray(b)) return a < b ? -1 : a > b ? 1 : 0;
  for (let i = 0; i < Math.min(a.length, b.length); i++) {
    const order = compare(a[i], b[i]);
    if (order) return order;
  }
  return a.length - b.length;
}

/**
 * Rewrites a query so that it returns only `row`.
 * @param {string} source
 * @param {string[]} columns
 * @param {Value[]} row
 * @param {boolean} asText Compare strings through `str()`, for addresses, which arrive as strings.
 */
export function narrow(source, columns, row, asText) {
  const tokens = tokenize(source).filter(({ kind }) => kind !== "space" && kind !== "comment");
  /** @type {(token: {text: string}) => boolean} */
  const terminates = ({ text }) => text === ";" || text === ".";
  if (terminates(tokens[tokens.length - 1])) tokens.pop();
  const last = tokens.slice(tokens.findLastIndex(({ text }) => text === ";") + 1);
  const helpers = source.slice(0, last[0].start);
  if (last[0].text.startsWith("?")) last.shift();
  const [name, end] = [last[0], last[last.length - 1].end];

  /** @type {(variable: string, value: Value) => string} */
  const equals = (variable, value) =>
    `, ${asText && typeof value === "string" ? `str(${variable})` : variable} == ${literal(value)}`;
  const selection = asText
    ? `(${row.map((_, i) => `Column${i}`).join(", ")})${row.map((value, i) => equals(`Column${i}`, value)).join("")}`
    : `(${row.map(literal).join(", ")})`;

  if (last.some(({ text }) => text === ":-")) {
    // The rule becomes a helper. Under its own name it could hide a relation that it reads.
    const reused = tokens.some((token) => token !== name && token.text === name.text);
    const helper = reused ? `${name.text}_result` : name.text;
    return `${helpers}${helper}${source.slice(name.end, end)};\n? ${helper}${selection};`;
  }
  let depth = 0;
  const closing = last.find(({ text }) => {
    depth += Number(text === "(") - Number(text === ")");
    return text === ")" && depth === 0;
  });
  // A single atom returns whole rows; any other body returns its variables.
  if (last[1]?.text === "(" && closing?.end === end) return `${helpers}? ${name.text}${selection};`;
  return `${helpers}? ${source.slice(name.start, end)}${row.map((value, i) => equals(columns[i], value)).join("")};`;
}
