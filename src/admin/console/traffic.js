// The chart of a tenant's served and rejected requests.

import { stackedChart } from "./chart.js";
import { warning } from "./dialog.js";
import { at, figures, hint } from "./dom.js";
import { clock, count, plural } from "./format.js";

/**
 * @typedef {"served" | "rate_limited" | "rejected" | "failed"} Kind
 * @typedef {Record<Kind | "from_ms", number> & {incomplete: boolean}} Minute
 * @typedef {{from_ms: number, at_ms: number, points: Minute[], started_ms: Record<string, number>, unreachable: string[]}} Traffic
 */

const MINUTE_MS = 60_000;
const PAST_MINUTES = 60;
/** @type {[kind: Kind, name: string, className: string][]} */
const KINDS = [["served", "Served", "served"], ["rate_limited", "Rate-limited", "over"], ["rejected", "Other 4xx", "rejected"], ["failed", "Failed", "failed"]];

/** @type {(traffic: Traffic, kind: Kind) => number} */
const total = ({ points }, kind) => points.reduce((sum, point) => sum + point[kind], 0);

/** @param {Traffic} traffic */
export const hasRequests = (traffic) => KINDS.some(([kind]) => total(traffic, kind) > 0);

/** @param {Traffic} traffic */
function trafficChart(traffic) {
  const from = traffic.at_ms - (traffic.at_ms % MINUTE_MS) - PAST_MINUTES * MINUTE_MS;
  const starts = Array.from({ length: PAST_MINUTES + 1 }, (_, index) => from + index * MINUTE_MS);
  const minutes = new Map(traffic.points.map((point) => [point.from_ms, point]));

  /** @type {(kind: Kind, start: number) => [number, number][]} */
  const bar = (kind, start) => [start, start + MINUTE_MS].map((ms) => [ms, minutes.get(start)?.[kind] ?? 0]);
  const lines = KINDS.map(([kind, name, className]) => ({ name: name.toLowerCase(), className, points: starts.flatMap((start) => bar(kind, start)) }));

  /** @type {import("./chart.js").Gap[]} */
  const gaps = starts.filter((start) => start < traffic.from_ms || minutes.get(start)?.incomplete).map((start) => [start, start + MINUTE_MS]);
  const label = `Requests per minute, in total ${KINDS.map(([kind, name]) => `${count(total(traffic, kind))} ${name.toLowerCase()}`).join(", ")}`;
  return stackedChart(lines, { label, width: at("tenant-traffic").clientWidth || 1100, from, until: from + starts.length * MINUTE_MS, stepMin: 1, gaps });
}

/**
 * Why requests may be missing.
 * @param {Traffic} traffic
 */
function caveats({ points, started_ms, unreachable }) {
  const incomplete = points.filter((point) => point.incomplete).length;
  const starts = Object.entries(started_ms).map(([node, ms]) => `${node} at ${clock(ms)}`);
  return [
    incomplete ? warning(`Requests may be missing in ${plural(incomplete, "minute")}, in which a node had more tenants than it can keep. The access log has every request.`) : null,
    unreachable.length ? warning(`Without ${unreachable.join(", ")}, which did not respond.`) : null,
    starts.length ? hint(`A node has no data from before its start: ${starts.join(", ")}.`) : null,
  ];
}

/** @param {Traffic} traffic */
export function trafficSection(traffic) {
  if (!hasRequests(traffic)) return [hint(`No requests are recorded since ${clock(traffic.from_ms)}.`), ...caveats(traffic)];
  return [figures(KINDS.map(([kind, name]) => [name, count(total(traffic, kind))])), trafficChart(traffic), ...caveats(traffic)];
}
