// The client of POST /api/query.

/** @typedef {any} Value An Overlog value: an int is a bigint, a float a number, and a list an array. */
/** @typedef {Record<string, Value>} Row */
/** @typedef {{id?: string, text: string, mode: string, order?: [string, boolean][], limit?: number, interval_ms?: number, partition?: string, tree?: boolean}} Query */
/** @typedef {{columns: string[], added: Value[][], removed: Value[][], restarted: boolean, up_to_date: boolean}} Page */
/** @typedef {{columns: string[], rows: Value[][]}} Result */
/** @typedef {{query: Query, page: (page: Page) => void, fail: (message: string, retrying: boolean) => void, warn?: (message: string) => void}} Consumer */

import { literal } from "./overlog.js";

const TOKEN_KEY = "boomfs-token";
const RECONNECT_MS = 1000;
/** Three missed heartbeats. */
const SILENCE_MS = 15_000;

/** @type {{path?: string}} A path in the partition that queries go to. Without one, they describe the whole tree. */
export const scope = {};

/** @type {(query: Query) => Query} */
const scoped = (query) => ({ partition: scope.path, tree: scope.path === undefined, ...query });

/** @type {Record<string, Query[]>} */
export const catalog = await (await fetch("panels.json")).json();

/**
 * A query from panels.json, with each `$name` replaced by a literal.
 * @param {string} id
 * @param {Row} parameters
 * @returns {Query}
 */
export function named(id, parameters = {}) {
  const query = Object.values(catalog)
    .flat()
    .find((query) => query.id === id);
  if (!query) throw new Error(`panels.json has no query ${id}`);
  return { ...query, text: query.text.replace(/\$(\w+)/g, (_, name) => literal(parameters[name])) };
}

/** @type {(queries: Query[], token: string | null, signal?: AbortSignal) => Promise<Response>} */
const post = (queries, token, signal) =>
  fetch("api/query", {
    method: "POST",
    headers: { Authorization: `Bearer ${token}`, "Content-Type": "application/json" },
    body: JSON.stringify({ queries }),
    signal,
  });

export const isSignedIn = () => localStorage.getItem(TOKEN_KEY) !== null;

/**
 * Stores the token if the server accepts it. Unlike a cookie, local storage is not shared with other ports of the host.
 * @param {string} token
 * @returns {Promise<string>} The reason for a refusal, or the empty string.
 */
export async function signIn(token) {
  try {
    if (!/^[!-~]+$/.test(token) || !(await post([], token)).ok) return "This is not the console token of this server.";
  } catch {
    return "The server does not answer.";
  }
  localStorage.setItem(TOKEN_KEY, token);
  return "";
}

export function signOut() {
  localStorage.removeItem(TOKEN_KEY);
  location.reload();
}

// Signing out in one tab ends the others too.
addEventListener("storage", ({ key }) => {
  if ((key === TOKEN_KEY || key === null) && !isSignedIn()) location.reload();
});

/** @param {string} line JSON whose integers may exceed 2^53. */
function parse(line) {
  const tagged = line.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, (token) =>
    /^-?\d+$/.test(token) ? `{"int":"${token}"}` : token,
  );
  return JSON.parse(tagged, (_, value) => (value?.int ? BigInt(value.int) : value));
}

/**
 * Runs the consumers' queries in one request, until they end. Throws if the connection fails or `signal` aborts.
 * @param {Consumer[]} consumers
 * @param {AbortSignal} signal
 */
async function stream(consumers, signal) {
  const silence = new AbortController();
  const startTimer = () => setTimeout(() => silence.abort(), SILENCE_MS);
  let timer = startTimer();
  const queries = consumers.map(({ query }, index) => ({ ...scoped(query), id: String(index) }));
  const response = await post(queries, localStorage.getItem(TOKEN_KEY), AbortSignal.any([signal, silence.signal]));
  if (response.status === 401) signOut();
  if (!response.ok || !response.body) {
    const message = await response.text();
    for (const consumer of consumers) consumer.fail(message, response.status >= 500);
    return;
  }
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let partial = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    clearTimeout(timer);
    timer = startTimer();
    const lines = (partial + chunk.value).split("\n");
    partial = lines.pop() ?? "";
    for (const message of lines.map(parse)) {
      signal.throwIfAborted();
      if (message.error) consumers[message.id].fail(message.error, message.retrying);
      else if (message.warning) consumers[message.id].warn?.(message.warning);
      else if (message.columns) consumers[message.id].page(message);
    }
  }
}

/**
 * Returns a page handler that passes on each consistent result, and any partial result that exceeds `maxRows`.
 * @param {(result: Result) => void} receive
 * @returns {Consumer["page"]}
 */
export function accumulate(receive, maxRows = Infinity) {
  /** @type {Map<string, Value[]>} */
  const rows = new Map();
  return (page) => {
    if (page.restarted) rows.clear();
    for (const row of page.removed) rows.delete(literal(row));
    for (const row of page.added) rows.set(literal(row), row);
    if (page.up_to_date || rows.size > maxRows) receive({ columns: page.columns, rows: [...rows.values()] });
  };
}

/** @type {(result: Result) => Row[]} */
export const records = ({ columns, rows }) =>
  rows.map((row) => Object.fromEntries(row.map((value, index) => [columns[index], value])));

/**
 * Runs a query once.
 * @param {Query} query
 * @param {AbortSignal} signal
 * @param {Consumer["warn"]} [warn]
 * @returns {Promise<Result | string>} The result or an error message. After an abort, it never settles.
 */
export function fetchRows(query, signal, warn) {
  return new Promise((resolve) => {
    /** @type {Value[][]} */
    const rows = [];
    /** @type {Consumer["page"]} */
    const page = ({ columns, added, up_to_date }) => {
      rows.push(...added);
      if (up_to_date) resolve({ columns, rows });
    };
    stream([{ query, page, fail: resolve, warn }], signal).catch(() => {
      if (!signal.aborted) resolve("The connection to the server was lost.");
    });
  });
}

/** The tab's one long-lived request. It reconnects by itself, and pauses while the tab is hidden. */
export class Feed {
  /** @type {Consumer[]} */
  #consumers = [];
  #request = new AbortController();

  /** @param {(state: "live" | "leaderless" | "disconnected", leader?: Value, partitions?: string[]) => void} report */
  constructor(report) {
    this.report = report;
    document.addEventListener("visibilitychange", () => {
      // Changes cannot be fetched afterwards.
      if (!this.#consumers.some(({ query }) => query.mode === "changes")) this.set(this.#consumers);
    });
  }

  /** @param {Consumer[]} consumers Replace the previous ones. */
  async set(consumers) {
    this.#consumers = consumers;
    this.#request.abort();
    this.#request = new AbortController();
    const { signal } = this.#request;
    if (document.hidden) return;
    const leader = {
      query: { ...named("leader"), partition: scope.path ?? "/", tree: false },
      page: accumulate(({ rows }) => this.report(rows.length ? "live" : "leaderless", ...(rows[0] ?? []))),
      fail: () => this.report("leaderless"),
    };
    while (!signal.aborted) {
      await stream([leader, ...consumers], signal).catch((error) => signal.aborted || console.warn(error));
      if (!signal.aborted) this.report("disconnected");
      await new Promise((resolve) => setTimeout(resolve, RECONNECT_MS));
    }
  }
}
