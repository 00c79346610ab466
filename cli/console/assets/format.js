// Values as text for people.

/** @import { Value } from "./api.js" */

/**
 * Makes every byte of a name visible, with the escapes of Overlog strings. The server sends a byte that is not UTF-8
 * as U+FFFD and two hexadecimal digits.
 * @param {string} name
 */
export function printable(name) {
  return name.replace(/\ufffd([0-9a-f]{2})|[\\\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (match, byte) => {
    if (byte) return `\\x${byte}`;
    return { "\\": "\\\\", "\n": "\\n", "\t": "\\t" }[match] ?? `\\u{${match.codePointAt(0)?.toString(16)}}`;
  });
}

/** @type {(value: Value) => string} */
export const count = (value) => value.toLocaleString("en-US");

/** @type {(n: Value, noun: string) => string} */
export const plural = (n, noun) => `${count(n)} ${noun}${Number(n) === 1 ? "" : "s"}`;

/** @type {(part: Value, whole: Value) => number} */
export const fraction = (part, whole) => (whole ? Number(part) / Number(whole) : 0);

/** @param {Value} bytes */
export function size(bytes) {
  const power = Math.floor(Math.log2(Math.max(1, Number(bytes))) / 10);
  return power ? `${(Number(bytes) / 1024 ** power).toFixed(1)} ${"KMGTPE"[power - 1]}iB` : `${bytes} B`;
}

/** @param {Value} seconds */
export function duration(seconds) {
  const n = Number(seconds);
  return n < 120 ? `${n} s` : n < 7200 ? `${Math.ceil(n / 60)} min` : `${Math.ceil(n / 3600)} h`;
}

/** @param {Value} nanoseconds Since the epoch; shown in the browser's time zone. */
export function time(nanoseconds) {
  const date = new Date(Number(nanoseconds) / 1e6);
  const local = new Date(date.getTime() - date.getTimezoneOffset() * 60_000);
  return local.toISOString().slice(0, 19).replace("T", " ");
}
