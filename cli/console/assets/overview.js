// The cluster health page.

import { accumulate, named, records, scope } from "./api.js";
import { Chart } from "./chart.js";
import { datanodeLink, replicaBadge } from "./datanode.js";
import { badge, bar, button, h, placeholder, update } from "./dom.js";
import { fileLink } from "./files.js";
import { count, duration, fraction, plural, printable, size, time } from "./format.js";
import { compare, literal } from "./overlog.js";
import { editorLink, panel, tablePanel, unlessEmpty } from "./panel.js";
import { openProof } from "./proof.js";
import { table } from "./table.js";

/** @import { Row, Value } from "./api.js" */
/** @import { Context } from "./main.js" */
/** @typedef {(topic: string, problem: string | false, tone?: string) => void} Report */

const NEARLY_FULL = 0.9;
/** The cluster is called healthy only when these have been reported. */
const REQUIRED_TOPICS = ["capacity", "losses", "namenodes", "datanodes", "other partitions"];

const newCharts = () => ({
  activity: new Chart(count),
  namespace: new Chart(count),
  throughput: new Chart((rate) => `${size(rate)}/s`),
  capacity: new Chart(size),
  replication: new Chart(count),
});
/** @type {Map<string | undefined, ReturnType<typeof newCharts>>} They outlive the page, and keep their history. */
const chartsByPartition = new Map();

/** @type {(value: string, caption: string) => HTMLElement} */
const headline = (value, caption) => h("p", "headline", h("strong", {}, value), h("span", {}, caption));

/** @type {(used: Value, limit: Value, format: (value: Value) => string) => HTMLElement} */
function gauge(used, limit, format) {
  if (limit <= 0) return h("span", {}, format(used));
  const share = fraction(used, limit);
  return h("span", "gauge", bar(share, share > NEARLY_FULL ? "bad" : ""), `${format(used)} of ${format(limit)}`);
}

/** @param {Report} report */
function chartPanels(report) {
  const charts = chartsByPartition.get(scope.path) ?? newCharts();
  chartsByPartition.set(scope.path, charts);
  /** @type {{at: number, commands: Value} | undefined} */
  let before;
  return [
    panel("Activity", named("activity"), ([{ Commands }]) => {
      const [previous, at] = [before, performance.now()];
      before = { at, commands: Commands };
      if (!previous) return [placeholder("Measuring\u2026")];
      const rate = Math.round((Number(Commands - previous.commands) * 1000) / Math.max(1, at - previous.at));
      return [headline(count(rate), "metadata writes per second"), charts.activity.plot(rate)];
    }),
    unlessEmpty(
      panel("Throughput", named("throughput"), (rows) =>
        rows.flatMap(({ ReadBytes, WrittenBytes }) => [
          headline(`${size(ReadBytes + WrittenBytes)}/s`, `${size(ReadBytes)}/s read, ${size(WrittenBytes)}/s written`),
          charts.throughput.plot(Number(ReadBytes + WrittenBytes)),
        ]),
      ),
    ),
    panel("Namespace", named("namespace"), ([{ Inodes, Blocks }]) => [
      headline(count(Inodes), `files and directories, ${plural(Blocks, "block")}`),
      charts.namespace.plot(Number(Inodes)),
    ]),
    panel("Capacity", named("capacity"), ([{ Used, Capacity, Free }]) => {
      const full = fraction(Capacity - Free, Capacity) > NEARLY_FULL;
      report("capacity", full && "Low on space");
      return [
        headline(size(Used), `in replicas, ${size(Free)} free`),
        charts.capacity.plot(Number(Used), full ? "warn" : "", Number(Used + Free)),
      ];
    }),
    panel("Replication", named("replication"), ([{ UnderReplicated, Missing, Losses }]) => {
      report("replication", UnderReplicated > 0 && plural(UnderReplicated, "under-replicated block"));
      report("missing", Missing > 0 && plural(Missing, "missing block"), "bad");
      report("losses", Losses > 0 && "Data was lost: see boomfs lost", "bad");
      return [
        headline(count(UnderReplicated), `under-replicated blocks, ${count(Missing)} missing`),
        charts.replication.plot(Number(UnderReplicated), Missing ? "bad" : UnderReplicated ? "warn" : "good"),
      ];
    }),
  ];
}

/** @param {Report} report */
function nodePanels(report) {
  /** @type {(rows: Row[]) => HTMLElement} */
  const namenodes = table([
    ["Node", (row) => String(row.Node)],
    ["Role", ({ Role }) => badge(Role, Role === "down" ? "bad" : Role === "leader" ? "info" : "good")],
    ["Address", (row) => printable(row.Address)],
    ["Lag", (row) => (row.Role === "follower" ? plural(row.Lag, "slot") : ""), "numeric"],
  ]);
  /** @type {(rows: Row[]) => HTMLElement} */
  const datanodes = table([
    ["Node", (row) => datanodeLink(row.Node)],
    ["State", (row) => (row.Live ? badge("live", "good") : badge("dead", "bad"))],
    ["Address", (row) => printable(row.Address)],
    ["Host", (row) => printable(row.Host)],
    ["Used", (row) => (row.Live ? gauge(row.Used, row.Used + row.Free, size) : "")],
    ["Replicas", (row) => count(row.Replicas), "numeric"],
  ]);
  return [
    panel("NameNodes", named("namenodes"), (rows) => {
      const down = rows.filter((row) => row.Role === "down").length;
      report("namenodes", down > 0 && `${plural(down, "NameNode")} down`);
      return [namenodes(rows.sort((a, b) => compare(a.Node, b.Node)))];
    }),
    panel("DataNodes", named("datanodes"), (rows) => {
      const dead = rows.filter((row) => !row.Live).length;
      if (dead === rows.length) report("datanodes", "No live DataNode", "bad");
      else report("datanodes", dead > 0 && `${plural(dead, "DataNode")} dead`);
      if (rows.length === 0) return [placeholder("No DataNode has joined. Start one with boomfs datanode.")];
      return [datanodes(rows.sort((a, b) => compare([a.Live, a.Host, a.Node], [b.Live, b.Host, b.Node])))];
    }),
  ];
}

/** @param {Report} report */
function impairmentPanel(report) {
  /** @type {(rows: Row[]) => HTMLElement} */
  const nodes = table([
    ["Node", ({ Role, Node }) => `${Role === "namenode" ? "NameNode" : "DataNode"} ${Node}`],
    ["State", ({ State }) => badge(State, State === "stalled" ? "bad" : "warn")],
    ["Cause", (row) => printable(row.Cause)],
    ["For", (row) => duration(row.Seconds), "numeric"],
  ]);
  const shown = panel("Impaired nodes", named("impaired"), (rows) => {
    report("impaired", rows.length > 0 && `${plural(rows.length, "node")} impaired`);
    return [nodes(rows)];
  });
  shown.element.classList.add("wide");
  return shown;
}

function repairPanel() {
  return panel("Re-replication", named("repair"), (rows) =>
    rows.map(({ Left, Rate, Seconds }) =>
      headline(duration(Seconds), `remaining: ${plural(Left, "replica")} at ${count(Math.ceil(Rate))} per second`),
    ),
  );
}

function jobPanels() {
  /** @type {Record<string, string>} */
  const tones = { ready: "good", balanced: "good", active: "good", blocked: "bad", failed: "bad", stalled: "warn" };
  /** @type {(row: Row) => HTMLElement} */
  const state = ({ State }) => badge(State, tones[State] ?? "info");
  return [
    tablePanel("Drains and maintenance", named("drains"), [
      ["Node", (row) => String(row.Node)],
      ["Mode", (row) => (row.Until ? `maintenance until ${time(row.Until)}` : "drain")],
      ["State", state],
      ["Replicas left", (row) => (row.State === "down" ? "" : count(row.Left)), "numeric"],
      ["Nowhere to go", (row) => count(row.Stuck), "numeric"],
    ]),
    tablePanel("Balancer", named("balancer"), [
      ["State", state],
      ["Moved", (row) => `${size(row.Bytes)} in ${plural(row.Moves, "replica")}`],
      ["Limit", (row) => `${size(row.Bandwidth)}/s`],
      ["Usage", (row) => `${Number(row.Lowest).toFixed(2)}% to ${Number(row.Highest).toFixed(2)}%`],
    ]),
    tablePanel("Policies", named("policies"), [
      ["Policy", (row) => printable(row.Name), "name"],
      ["State", state],
      ["Files", (row) => count(row.Files), "numeric"],
      ["Last evaluation", (row) => printable(row.Error.split("\n")[0]) || (row.At ? time(row.At) : "")],
    ]),
  ];
}

function eventPanel() {
  const shown = tablePanel("Recent events", named("events"), [
    ["Time", (row) => time(row.Time)],
    ["Level", ({ Level }) => badge(Level, Level === "warning" ? "warn" : "info")],
    ["Event", (row) => printable(row.Message), "name"],
  ]);
  shown.element.classList.add("wide");
  return shown;
}

/** @param {Report} report */
function viewPanels(report) {
  /** @type {Record<string, string>} */
  const tones = { current: "good", loading: "info", failed: "bad" };
  /** @type {(row: Row) => HTMLElement} */
  const link = ({ Name }) => h("a", { href: editorLink({ text: `? ${Name}(_);`, mode: "watch" }) }, printable(Name));
  /** @type {(rows: Row[]) => HTMLElement} */
  const views = table([
    ["View", link, "name"],
    ["State", ({ State }) => badge(State, tones[State] ?? "warn")],
    ["Rows", (row) => count(row.Rows), "numeric"],
    ["Memory", (row) => gauge(row.Bytes, row.Budget, size)],
    ["", (row) => printable(row.Message.split("\n")[0]), "name"],
  ]);
  return [
    tablePanel("Observers", named("observers"), [
      ["Address", (row) => printable(row.Addr)],
      ["Workers", (row) => count(row.Workers), "numeric"],
      ["Memory", (row) => size(row.Bytes), "numeric"],
    ]),
    panel("Materialized views", named("views"), (rows) => {
      const broken = rows.filter(({ State }) => State !== "current" && State !== "loading").length;
      report("views", broken > 0 && `${plural(broken, "view")} not current`);
      return [views(rows)];
    }),
  ];
}

/** @param {Report} report */
function releasePanel(report) {
  /** @type {(rows: Row[]) => HTMLElement} */
  const releases = table([
    ["NameNode", (row) => String(row.Node)],
    ["Version", ({ Release: [release] }) => (release ? printable(release[0]) : badge("unknown", "warn"))],
    ["Rules", ({ Release: [release] }) => (release ? printable(release[1]) : "")],
    ["Supports level", ({ Release: [release] }) => (release ? String(release[2]) : ""), "numeric"],
  ]);
  return panel("Upgrade", named("releases"), (rows) => {
    if (rows.length === 0) return [placeholder("No NameNode has reported.")];
    const { State, Level, Next } = rows[0];
    report("upgrade", (State === "mixed" || Next > Level) && "Upgrade in progress", "info");
    return [headline(State, `rule level ${Level}${Next > Level ? `, next ${Next}` : ""}`), releases(rows)];
  });
}

function detailPanels() {
  /** @type {(row: Row) => void} */
  const why = ({ Path }) =>
    openProof(
      `? fqpath(${literal(Path)}, Ino), fileblock(Ino, _, Block), under_replicated(Block), replicas(Block, Have, Want);`,
    );
  return [
    tablePanel("Quotas", named("quotas"), [
      ["Directory", (row) => fileLink(row.Path), "name"],
      ["Files", (row) => gauge(row.Files, row.MaxFiles, count)],
      ["Space", (row) => gauge(row.Bytes, row.MaxBytes, size)],
      ["", (row) => (row.Counting ? badge("counting", "warn") : "")],
    ]),
    tablePanel("Trash", named("trash"), [
      ["Retention", (row) => (row.Enabled ? plural(Math.ceil(Number(row.Keep) / 6e10), "minute") : "disabled")],
      ["Entries", (row) => count(row.Entries), "numeric"],
      ["Size", (row) => size(row.Bytes), "numeric"],
    ]),
    tablePanel("Files at risk", named("at_risk"), [
      ["File", (row) => fileLink(row.Path), "name"],
      ["Replicas", replicaBadge],
      ["", (row) => button("Why?", () => why(row), "link"), "action"],
    ]),
    tablePanel("Erasure coding", named("erasure"), [
      ["Code", (row) => printable(row.Code)],
      ["Data", (row) => `${size(row.Bytes)} in ${plural(row.Blocks, "block")}`],
      ["Saved", (row) => size(row.Saved), "numeric"],
      ["Lack parts", (row) => count(row.Degraded), "numeric"],
      ["None to spare", (row) => (row.AtRisk > 0 ? badge(count(row.AtRisk), "bad") : "0"), "numeric"],
      ["Hosts it can lose", (row) => (row.Hosts[0] === 0 ? badge("0", "bad") : String(row.Hosts[0] ?? "")), "numeric"],
    ]),
    tablePanel("Clients", named("clients"), [
      ["Session", (row) => String(row.Session)],
      ["Client", (row) => printable(row.Name), "name"],
      ["Writes", (row) => count(row.Commands), "numeric"],
    ]),
    tablePanel("Open for writing", named("writers"), [
      ["File", (row) => fileLink(row.Path), "name"],
      ["Session", (row) => String(row.Session), "numeric"],
    ]),
  ];
}

/** @param {Report} report */
function partitionPanel(report) {
  /** @type {Record<string, () => HTMLElement>} The states without a recent report. */
  const states = { down: () => badge("down", "bad"), unknown: () => badge("not yet known", "info") };
  /** @type {(rows: Row[]) => HTMLElement} */
  const partitions = table([
    ["Path", (row) => fileLink(row.Path)],
    ["State", ({ State }) => states[State]?.() ?? badge("available", "good")],
    ["Inodes", (row) => (row.State in states ? "" : count(row.Inodes)), "numeric"],
    ["Blocks", (row) => (row.State in states ? "" : count(row.Blocks)), "numeric"],
    ["NameNodes", (row) => printable(row.NameNodes.join(", "))],
  ]);
  const shown = panel("Partitions", named("partitions"), (rows) => {
    const down = rows.filter(({ State }) => State === "down").length;
    report("partitions", down > 0 && `${plural(down, "partition")} down`, "bad");
    return [partitions(rows)];
  });
  shown.element.classList.add("wide");
  return shown;
}

/**
 * Reports the problems of the partitions that the panels do not show.
 * @param {Report} report
 * @returns {import("./api.js").Consumer}
 */
function otherPartitions(report) {
  /** @type {[column: string, describe: (number: Value) => string, tone: string][]} */
  const problems = [
    ["Missing", (number) => plural(number, "missing block"), "bad"],
    ["Losses", () => "Data was lost", "bad"],
    ["UnderReplicated", (number) => plural(number, "under-replicated block"), "warn"],
    ["Down", (number) => `${plural(number, "NameNode")} down`, "warn"],
    ["Impaired", (number) => `${plural(number, "node")} impaired`, "warn"],
  ];
  const page = accumulate((result) => {
    const others = records(result).filter(({ Partition }) => (Partition ?? scope.path) !== scope.path);
    for (const [column, describe, tone] of problems) {
      const affected = others.filter((row) => row[column] > 0);
      const texts = affected.map((row) => `${describe(row[column])} in partition ${printable(row.Partition)}`);
      report(`other ${column}`, texts.join(", "), tone);
    }
    report("other partitions", false);
  });
  const fail = () => report("other partitions", "The health of some partitions is unknown");
  return { query: { ...named("health"), partition: undefined, tree: false }, page, fail };
}

/** @param {Context} context */
export function overviewPage({ feed }) {
  const verdict = h("div", { className: "verdict", ariaLabel: "Health", role: "group" });
  /** @type {Map<string, HTMLElement[]>} */
  const problems = new Map();
  /** @type {Report} */
  const report = (topic, problem, tone = "warn") => {
    problems.set(topic, problem ? [badge(problem, tone)] : []);
    const badges = [...problems.values()].flat();
    const complete = REQUIRED_TOPICS.every((topic) => problems.has(topic));
    update(verdict, ...(complete && badges.length === 0 ? [badge("Healthy", "good")] : badges));
  };
  const top = chartPanels(report);
  const details = [...viewPanels(report), repairPanel(), ...detailPanels(), ...jobPanels()].map(unlessEmpty);
  const [partitions, impaired, events] = [partitionPanel(report), impairmentPanel(report), eventPanel()].map(
    unlessEmpty,
  );
  const rest = [partitions, impaired, ...nodePanels(report), ...details, releasePanel(report), events];
  feed.set([...top, ...rest, otherPartitions(report)]);
  return [
    h("div", "title", h("h1", {}, "Cluster"), verdict),
    h("div", "tiles", ...top.map(({ element }) => element)),
    h("div", "dashboard", ...rest.map(({ element }) => element)),
  ];
}
