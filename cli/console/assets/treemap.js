// A treemap: rectangles whose areas are proportional to sizes.

import { h } from "./dom.js";

/** @typedef {{size: number, element: HTMLElement}} Tile */

/** The proportions of `.treemap` in style.css. */
const [WIDTH, HEIGHT] = [4, 3];

/** @type {(tiles: Tile[]) => number} */
const sum = (tiles) => tiles.reduce((total, { size }) => total + size, 0);

/**
 * Fills strips along the shorter side of the remaining space, each for as long as its tiles become more square (Bruls,
 * Huizing and van Wijk, "Squarified Treemaps", 2000).
 * @param {Tile[]} tiles With positive sizes.
 */
export function treemap(tiles) {
  const left = tiles.toSorted((a, b) => b.size - a.size);
  const scale = (WIDTH * HEIGHT) / sum(tiles);
  let [x, y] = [0, 0];
  while (left.length > 0) {
    const isColumn = WIDTH - x > HEIGHT - y;
    const side = isColumn ? HEIGHT - y : WIDTH - x;
    /** @type {(count: number) => number} The largest aspect ratio in a strip of so many tiles. */
    const worst = (count) => {
      const square = ((sum(left.slice(0, count)) * scale) / side) ** 2;
      return Math.max((left[0].size * scale) / square, square / (left[count - 1].size * scale));
    };
    let count = 1;
    while (count < left.length && worst(count + 1) <= worst(count)) count++;
    const strip = left.splice(0, count);
    const thickness = (sum(strip) * scale) / side;
    let offset = 0;
    for (const { size, element } of strip) {
      const length = (size * scale) / thickness;
      if (isColumn) place(element, x, y + offset, thickness, length);
      else place(element, x + offset, y, length, thickness);
      offset += length;
    }
    if (isColumn) x += thickness;
    else y += thickness;
  }
  return h("div", "treemap", ...tiles.map(({ element }) => element));
}

/** @type {(element: HTMLElement, x: number, y: number, width: number, height: number) => void} */
function place({ style }, x, y, width, height) {
  /** @type {(part: number, whole: number) => string} */
  const percent = (part, whole) => `${((part / whole) * 100).toFixed(2)}%`;
  [style.left, style.width] = [percent(x, WIDTH), percent(width, WIDTH)];
  [style.top, style.height] = [percent(y, HEIGHT), percent(height, HEIGHT)];
}
