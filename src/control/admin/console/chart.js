// Line charts over time.

import { draw, make } from "./dom.js";

const HEIGHT = 170;
const AXIS_HEIGHT = 18;

/** @typedef {{name: string, className: string, points: [ms: number, value: number][]}} Line */

/**
 * @param {Line[]} lines
 * @param {{label: string, width: number, from: number, until: number, value: (value: number) => string, time: (ms: number) => string}} axes
 */
export function lineChart(lines, { label, width, from, until, value, time }) {
  const top = Math.max(0, ...lines.flatMap((line) => line.points.map((point) => point[1]))) || 1;
  /** @param {number} ms */
  const x = (ms) => 3 + ((ms - from) / Math.max(1, until - from)) * (width - 6);
  /** @param {number} number */
  const y = (number) => (HEIGHT - AXIS_HEIGHT) * (1 - number / (top * 1.05));
  const grid = [0, 0.5, 1].map((part) => draw("line", { x1: 0, x2: width, y1: y(top * part), y2: y(top * part), class: "grid" }));
  const values = [0.5, 1].map((part) => draw("text", { x: 4, y: y(top * part) + 13 }, value(top * part)));
  const times = ["start", "middle", "end"].map((anchor, half) =>
    draw("text", { x: (width * half) / 2, y: HEIGHT - 4, "text-anchor": anchor }, time(from + ((until - from) * half) / 2)));
  const paths = lines.flatMap(({ className, points }) => [
    draw("polyline", { points: points.map(([ms, number]) => `${x(ms).toFixed(1)},${y(number).toFixed(1)}`).join(" "), class: `line ${className}` }),
    ...points.slice(-1).map(([ms, number]) => draw("circle", { cx: x(ms), cy: y(number), r: 3, class: className })),
  ]);
  return make("div", {},
    draw("svg", { viewBox: `0 0 ${width} ${HEIGHT}`, role: "img", "aria-label": label }, ...grid, ...paths, ...values, ...times),
    legend(lines));
}

/** @param {{name: string, className: string}[]} entries */
export function legend(entries) {
  /** @param {string} className */
  const swatch = (className) => draw("svg", { viewBox: "0 0 10 10", "aria-hidden": "true" }, draw("rect", { width: 10, height: 10, rx: 2, class: className }));
  return make("div", { class: "legend" }, ...entries.map(({ name, className }) => make("span", {}, swatch(className), name)));
}
