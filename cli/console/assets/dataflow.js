// The leader's dataflow: its operators and channels with their present load, and the dataflows of its views.

import { named } from "./api.js";
import { bar, h, svg } from "./dom.js";
import { count, size } from "./format.js";
import { panel, tablePanel } from "./panel.js";
import { table } from "./table.js";

/** @import { Row, Value } from "./api.js" */
/** @import { Context } from "./main.js" */

const COUNTERS = ["Steps", "RowsIn", "RowsOut", "TimeNs"];
/** The height of a table row in style.css, and the width of the drawing beside the table, in pixels. */
const ROW = 36;
const WIDTH = 170;

/** @type {(nanoseconds: Value) => string} */
const seconds = (nanoseconds) => `${(Number(nanoseconds) / 1e9).toFixed(2)} s`;

/**
 * Draws each channel as an arc from its sender's row down to its receiver's.
 * @param {Row[]} operators
 */
function channels(operators) {
  /** @type {(id: Value) => number} */
  const y = (id) => (Number(id) + 0.5) * ROW;
  const x = WIDTH - 8;
  const arcs = operators.flatMap(({ Id, Name, Inputs }) =>
    operators
      .filter((sender) => Inputs.includes(sender.Id))
      .map((sender) => {
        const left = x - 10 - (WIDTH * Number(Id - sender.Id)) / operators.length;
        const d = `M${x},${y(sender.Id)} C${left},${y(sender.Id)} ${left},${y(Id)} ${x},${y(Id)}`;
        const joinsRegions = sender.Events.length > 0 && Name !== "Effects";
        return svg(
          "path",
          { d, class: joinsRegions ? "inner" : "" },
          svg("title", {}, `${sender.Name} \u2192 ${Name}`),
        );
      }),
  );
  const dots = operators.map(({ Id }) => svg("circle", { cx: x, cy: y(Id), r: 4 }));
  const frame = { width: WIDTH, height: (operators.length + 1) * ROW, role: "img", "aria-label": "Channels" };
  return svg("svg", frame, ...arcs, ...dots);
}

function operatorsPanel() {
  /** @type {(counter: string) => (row: Row) => string} */
  const rate = (counter) => (row) => (row.rates ? count(Math.round(row.rates[counter])) : "");
  const render = table([
    ["Operator", (row) => h("span", { title: row.Events.join(", ") }, row.Name)],
    ["Ticks/s", rate("Steps"), "numeric"],
    ["Rows in/s", rate("RowsIn"), "numeric"],
    ["Rows out/s", rate("RowsOut"), "numeric"],
    ["Busy", ({ rates }) => (rates ? `${(rates.TimeNs / 1e7).toFixed(1)}%` : ""), "numeric"],
    ["", ({ rates }) => bar((rates?.TimeNs ?? 0) / 1e9)],
    ["Total rows in", (row) => count(row.RowsIn), "numeric"],
    ["Total time", (row) => seconds(row.TimeNs), "numeric"],
  ]);
  /** @type {Row[]} */
  let previous = [];
  /** @type {(row: Row, index: number) => Row} */
  const withRates = (row, index) => {
    const old = previous[index];
    // Another leader has other counters.
    if (!old || String(old.Ballot) !== String(row.Ballot) || old.Now >= row.Now) return row;
    const elapsed = Number(row.Now - old.Now) / 1e9;
    const rates = COUNTERS.map((name) => [name, Number(row[name] - old[name]) / elapsed]);
    return { ...row, rates: Object.fromEntries(rates) };
  };
  return panel("Event rules", named("operators"), (rows) => {
    previous = rows.map(withRates);
    return [channels(rows), render(previous)];
  });
}

/** @param {Context} context */
export function dataflowPage({ feed }) {
  const operators = operatorsPanel();
  operators.element.classList.add("operators");
  const views = tablePanel("Kept views", named("kept_views"), [
    ["View", (row) => String(row.Name), "name"],
    ["Operators", (row) => count(row.Operators), "numeric"],
    ["Steps", (row) => count(row.Steps), "numeric"],
    ["Rows", (row) => count(row.Rows), "numeric"],
    ["Memory", (row) => size(row.Bytes), "numeric"],
    ["Total time", (row) => seconds(row.TimeNs), "numeric"],
  ]);
  feed.set([operators, views]);
  return [h("div", "title", h("h1", {}, "Dataflow")), h("div", "stack", operators.element, views.element)];
}
