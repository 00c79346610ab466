// A time series of the samples that this tab has seen.

import { h, svg } from "./dom.js";

const MIN_SPAN_MS = 60_000;
const MAX_SPAN_MS = 600_000;
/** Samples further apart than this are not connected. */
const GAP_MS = 30_000;

export class Chart {
  /** @type {{at: number, value: number}[]} */
  #samples = [];

  /** @param {(value: number) => string} format */
  constructor(format) {
    this.format = format;
  }

  /**
   * Adds a sample and draws the chart.
   * @param {number} value
   * @param {number} [ceiling] The top of the scale. By default it follows the samples.
   */
  plot(value, tone = "", ceiling = undefined) {
    const now = Date.now();
    const samples = [...this.#samples.filter(({ at }) => now - at < MAX_SPAN_MS), { at: now, value }];
    this.#samples = samples;
    const span = Math.max(MIN_SPAN_MS, now - samples[0].at);
    const top = ceiling || roundUp(Math.max(1, ...samples.map((sample) => sample.value)));
    /** @type {(at: number) => number} */
    const x = (at) => 100 - (100 * (now - at)) / span;

    /** @type {number[][][]} */
    const segments = [];
    samples.forEach(({ at, value }, index) => {
      if (index === 0 || at - samples[index - 1].at > GAP_MS) segments.push([]);
      segments[segments.length - 1].push([x(at), 100 - (100 * value) / top]);
    });
    const paths = segments.flatMap((points) => [
      svg("path", { class: "area", d: `M${points[0][0]},100 ${points.join(" ")} V100` }),
      svg("path", { class: "line", d: `M${points.join(" ")} h0` }),
    ]);
    const grid = svg("path", { class: "grid", d: "M0,0 H100 M0,50 H100 M0,100 H100" });
    const plot = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, grid, ...paths);

    const readout = h("span", {}, "now");
    plot.onpointermove = (event) => {
      const pointer = (100 * event.offsetX) / plot.clientWidth;
      const sample = samples.find(({ at }) => x(at) >= pointer);
      if (sample) readout.textContent = `${this.format(sample.value)} at ${new Date(sample.at).toLocaleTimeString()}`;
    };
    const axis = h("figcaption", {}, h("span", {}, `${Math.round(span / 60_000)} min ago`), readout);
    return h("figure", `chart ${tone}`, h("span", "scale", this.format(top)), plot, axis);
  }
}

/** @param {number} value Rounded up to one significant digit. */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return Math.ceil(value / unit) * unit;
}
