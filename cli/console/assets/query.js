// The query page: runs the editor's text in one of several modes. The URL holds the query, so it can be bookmarked.

import { accumulate, catalog, fetchRows } from "./api.js";
import { download } from "./csv.js";
import { badge, button, failure, h, placeholder, update } from "./dom.js";
import { Editor } from "./editor.js";
import { fileLink } from "./files.js";
import { count, plural, printable, size, time } from "./format.js";
import { compare, literal, narrow } from "./overlog.js";
import { editorLink } from "./panel.js";
import { openProof, PROOF_LIMIT, proofTree } from "./proof.js";
import { table } from "./table.js";

/** @import { Consumer, Feed, Query, Result, Value } from "./api.js" */
/** @import { Context } from "./main.js" */
/** @import { Column } from "./table.js" */

const MAX_ROWS = 1000;
const INTERVAL_MS = 500;
/** The catalog, the trace and the time are read when a query starts, so they have to be polled. */
const FIXED_AT_START = /\b(sys_(?!error|conflict|violation)\w+|trace_\w+|now)\(/;
const DRAFT_KEY = "boomfs-draft";
const MODES = { watch: "Live", rows: "Once", changes: "Changes", explain: "Explain", why: "Why", why_not: "Why not" };
/** @type {[names: RegExp, format: (value: Value) => string, least: bigint][]} Integers are shown by their column's name. */
const FORMATS = [
  [/(Size|Bytes|Allocated|Length|Capacity|Used|Free)$/, size, 0n],
  [/(time|Time|Modified|Deleted|Since|Until)$/, time, 10n ** 16n],
];

/** @type {(column: string, value: Value) => Node | string} */
function cell(column, value) {
  const format = typeof value === "bigint" && FORMATS.find(([names, , least]) => names.test(column) && value >= least);
  if (format) return h("span", { title: literal(value) }, format[1](value));
  if (typeof value !== "string") return literal(value);
  return /^P(ath)?$/.test(column) && value.startsWith("/") ? fileLink(value) : printable(value);
}

/** The card that shows the outcome of a query. */
class Results {
  #request = new AbortController();
  #status = h("span", "muted");
  #body = h("div", "content", placeholder("Run a query, or pick an example."));
  #warnings = h("div");
  #csv = Object.assign(
    button("Download CSV", () => this.#download()),
    { hidden: true },
  );
  /** @type {Query | undefined} */
  #query;
  #stop = Object.assign(
    button("Stop", () => this.#finish("Stopped")),
    { hidden: true },
  );
  element = h(
    "section",
    { className: "card results", ariaLabel: "Results" },
    h("header", {}, h("h2", {}, "Results"), this.#status, this.#csv, this.#stop),
    this.#warnings,
    this.#body,
  );

  /**
   * @param {Feed} feed
   * @param {AbortSignal} leaving
   */
  constructor(feed, leaving) {
    this.feed = feed;
    this.leaving = leaving;
    leaving.addEventListener("abort", () => this.#request.abort());
  }

  /** @param {Query} query */
  run(query) {
    if (location.hash !== editorLink(query)) history.pushState(null, "", editorLink(query));
    this.#request.abort();
    this.#request = new AbortController();
    this.#status.textContent = "Running\u2026";
    this.#stop.hidden = false;
    this.#csv.hidden = true;
    this.#query = query;
    this.#warnings.replaceChildren();
    update(this.#body, placeholder("No result yet."));
    if (query.mode === "changes") this.#followChanges(query);
    else if (query.mode === "watch" || query.mode === "poll") this.#followRows(query);
    else this.#runOnce(query);
  }

  /** @param {string} status */
  #finish(status) {
    this.#request.abort();
    this.feed.set([]);
    this.#status.textContent = status;
    this.#stop.hidden = true;
  }

  /** @type {(message: string) => void} A polled query repeats its warnings. */
  #warn = (message) => {
    if ([...this.#warnings.children].every((shown) => shown.textContent !== message)) {
      this.#warnings.append(h("pre", { className: "warning", role: "alert" }, message));
    }
  };

  /** Runs the query again, because the table may show only its first rows. */
  async #download() {
    if (!this.#query) return;
    this.#csv.disabled = true;
    const result = await fetchRows({ ...this.#query, mode: "rows" }, this.leaving, this.#warn);
    this.#csv.disabled = false;
    if (typeof result === "string") this.#warn(`The download failed: ${result}`);
    else download(result);
  }

  /** @type {Consumer["fail"]} */
  #fail = (message, retrying) => {
    if (!retrying) this.#finish("Failed");
    update(this.#body, failure(message));
  };

  /** @param {Query} query */
  async #runOnce(query) {
    this.feed.set([]);
    const started = performance.now();
    const proves = query.mode.startsWith("why");
    const limit = proves ? PROOF_LIMIT : (query.limit ?? MAX_ROWS + 1);
    const order = proves ? [] : query.order;
    const result = await fetchRows({ ...query, limit, order }, this.#request.signal, this.#warn);
    if (typeof result === "string") return this.#fail(result, false);
    let status = `${count(Math.round(performance.now() - started))} ms`;
    if (proves) update(this.#body, proofTree(result));
    else if (query.mode === "explain") update(this.#body, h("pre", "plan", result.rows.join("\n")));
    else status = `${this.#rowView(query)(result)} in ${status}`;
    this.#finish(status);
  }

  /**
   * A subscription has to deliver the whole result. If that is too large to show, its first rows are polled instead.
   * @param {Query} query
   */
  #followRows(query) {
    const show = this.#rowView(query);
    const subscribes = query.mode === "watch" && !FIXED_AT_START.test(query.text);
    const page = accumulate((result) => {
      if (subscribes && result.rows.length > MAX_ROWS) return this.#followRows({ ...query, mode: "poll" });
      this.#status.replaceChildren(show(result), " ", badge(subscribes ? "live" : "refreshing", "good"));
    }, MAX_ROWS);
    const mode = subscribes ? "watch" : "poll";
    const selection = subscribes ? { order: [], limit: undefined } : { limit: query.limit ?? MAX_ROWS + 1 };
    const live = { ...query, ...selection, mode, interval_ms: INTERVAL_MS };
    this.feed.set([{ query: live, page, fail: this.#fail, warn: this.#warn }]);
  }

  /** @param {Query} query */
  #followChanges({ text, mode }) {
    const lines = h("tbody");
    let started = false;
    /** @type {Consumer["page"]} */
    const page = ({ columns, added, removed, restarted }) => {
      const now = new Date().toLocaleTimeString();
      /** @type {(change: string, tone: string, row: Value[]) => void} */
      const log = (change, tone, row) => {
        const cells = [now, badge(change, tone), ...row.map((value, index) => cell(columns[index], value))];
        lines.prepend(h("tr", {}, ...cells.map((content) => h("td", {}, content))));
      };
      if (restarted) {
        const head = h("tr", {}, ...["Received", "Change", ...columns].map((name) => h("th", {}, name)));
        this.#body.replaceChildren(h("div", "scroll", h("table", {}, h("thead", {}, head), lines)));
        this.#status.replaceChildren("Newest first ", badge("live", "good"));
        if (started) log("reconnected", "warn", []);
        started = true;
      }
      for (const row of removed) log("removed", "bad", row);
      for (const row of added) log("added", "good", row);
      for (const old of [...lines.children].slice(MAX_ROWS)) old.remove();
    };
    this.feed.set([{ query: { text, mode, interval_ms: INTERVAL_MS }, page, fail: this.#fail, warn: this.#warn }]);
  }

  /**
   * Returns a function that shows a result and describes its size.
   * @param {Query} query
   * @returns {(result: Result) => string}
   */
  #rowView(query) {
    const [sorted, descending] = query.order?.[0] ?? ["", false];
    /** @type {((rows: Value[][]) => HTMLElement) | undefined} */
    let render;
    return (result) => {
      const { columns, rows } = result;
      this.#csv.hidden = false;
      const key = Math.max(0, columns.indexOf(sorted));
      rows.sort((a, b) => compare(a[key], b[key]) * (descending ? -1 : 1) || compare(a, b));
      const shown = rows.slice(0, query.limit ?? MAX_ROWS);
      if (rows.length === 0) {
        update(
          this.#body,
          h(
            "p",
            "placeholder",
            "No rows. ",
            button("Why not?", () => openProof(query.text), "link"),
          ),
        );
      } else {
        render ??= table(this.#columns(query, result));
        update(this.#body, render(shown));
      }
      const limited = shown.length < rows.length || shown.length === query.limit;
      return `${limited ? "Limited to " : ""}${plural(shown.length, "row")}`;
    };
  }

  /** @type {(query: Query, result: Result) => Column<Value[]>[]} */
  #columns(query, { columns, rows }) {
    const [sorted, descending] = query.order?.[0] ?? ["", false];
    /** @type {Column<Value[]>[]} */
    const values = columns.map((name, index) => {
      const numeric = ["bigint", "number"].includes(typeof rows[0][index]);
      const arrow = name !== sorted ? "" : descending ? " \u2193" : " \u2191";
      const sort = () => this.run({ ...query, order: [[name, name === sorted ? !descending : numeric]] });
      return [button(name + arrow, sort, "sort"), (row) => cell(name, row[index]), numeric ? "numeric" : "name"];
    });
    /** @type {(row: Value[]) => void} */
    const why = (row) => openProof(...[false, true].map((asText) => narrow(query.text, columns, row, asText)));
    return [...values, ["", (row) => button("Why?", () => why(row), "link"), "action"]];
  }
}

/** @type {(parameters: URLSearchParams) => Query} The inverse of `editorLink`. */
function parseLink(parameters) {
  const sorting = [...parameters].filter(([key]) => key === "asc" || key === "desc");
  return {
    text: parameters.get("q") ?? sessionStorage.getItem(DRAFT_KEY) ?? "",
    mode: parameters.get("mode") ?? "watch",
    order: sorting.map(([key, column]) => [column, key === "desc"]),
    limit: Math.min(MAX_ROWS, Number(parameters.get("limit"))) || undefined,
  };
}

/** @param {Context} context */
export function queryPage({ feed, parameters, leaving, external }) {
  const linked = parseLink(parameters);
  const results = new Results(feed, leaving);
  let mode = linked.mode;
  const run = () => {
    const text = editor.input.value;
    // The order and limit of a link belong to its text.
    if (text.trim()) results.run(text === linked.text ? { ...linked, mode } : { text, mode });
  };
  const editor = new Editor(linked.text, run);
  leaving.addEventListener("abort", () => sessionStorage.setItem(DRAFT_KEY, editor.input.value));

  const modes = Object.entries(MODES).map(([value, label]) => {
    const checked = value === (mode === "poll" ? "watch" : mode);
    const onchange = () => {
      mode = value;
      run();
    };
    return h("label", {}, h("input", { type: "radio", name: "mode", checked, onchange }), label);
  });
  const picker = h("div", { className: "modes", role: "radiogroup", ariaLabel: "Mode" }, ...modes);
  const toolbar = h("footer", {}, picker, h("kbd", {}, "Ctrl+Enter"), button("Run", run, "primary"));

  const links = catalog.examples.map((example) => h("a", { href: editorLink(example) }, example.id ?? ""));
  const examples = h("section", "card", h("header", {}, h("h2", {}, "Examples")), h("div", "examples", ...links));
  const schema = editor.schema();
  fetchRows(schema.query, leaving).then((result) => {
    if (typeof result === "string") schema.fail(result, false);
    else schema.page({ columns: result.columns, added: result.rows, removed: [], restarted: true, up_to_date: true });
  });

  if (parameters.has("q") && !external) {
    history.replaceState(null, "", editorLink(linked));
    results.run(linked);
  } else feed.set([]);
  queueMicrotask(() => editor.input.focus());
  const main = h("div", "stack", h("section", "card", editor.element, toolbar), results.element);
  return [
    h("div", "title", h("h1", {}, "Query")),
    h("div", "split", main, h("div", "stack", examples, schema.element)),
  ];
}
