// The list of routes, and the page of one route.

import { call, url } from "./api.js";
import { figures, hint, make, routeLink, table } from "./dom.js";
import { count, plural, took } from "./format.js";
import { recentFailures, unreachableWarning } from "./requests.js";

/**
 * @typedef {{route: string | null, path: string | null, upstreams: string[], quotas: string[]}
 *   & Record<"requests" | "rate_limited" | "rejected" | "failed" | "p50_us" | "p99_us", number>} Route
 */

/** @type {import("./dom.js").Column<Route>[]} */
const TRAFFIC = [
  ["Requests", (it) => count(it.requests), "number"],
  ["429", (it) => count(it.rate_limited), "number"],
  ["Other 4xx", (it) => count(it.rejected), "number"],
  ["5xx", (it) => make("span", { class: it.failed ? "bad-text" : "" }, count(it.failed)), "number"],
  ["p50", (it) => (it.p50_us ? took(it.p50_us) : ""), "number"],
  ["p99", (it) => (it.p99_us ? took(it.p99_us) : ""), "number"],
];

/** @param {{routes: Route[], count: number, from_ms: number, at_ms: number, unreachable: string[]}} list */
function routeList(list) {
  const minutes = Math.max(1, Math.round((list.at_ms - list.from_ms) / 60000));
  const summary = [
    `${plural(list.count, "route")}${list.count > list.routes.length ? `, of which the busiest ${list.routes.length} are shown` : ""}.`,
    list.from_ms ? `Traffic of the last ${minutes} min.` : "No recent traffic.",
  ];
  return [hint(summary.join(" ")), unreachableWarning(list.unreachable), table("Routes", [
    ["Route", (it) => routeLink(it.route), "name"],
    ...TRAFFIC,
    ["Path", (it) => it.path, "name"],
    ["Upstreams", (it) => it.upstreams.join(", "), "name"],
    ["Quotas", (it) => it.quotas.join(", "), "name"],
  ], list.routes, "No routes are configured.")];
}

/** @type {import("./pages.js").Page} */
export const routesPage = () => ({ "route-list": call("v1/routes").then(routeList) });

/** @type {import("./pages.js").Page} */
export function routePage(route) {
  /** @type {Promise<{traffic: Route, configuration: string, unreachable: string[]}>} */
  const details = call(url`v1/routes/${route}`);
  return {
    "route-traffic": details.then((it) => [unreachableWarning(it.unreachable), figures(TRAFFIC.map(([name, cell]) => [name, cell(it.traffic)]))]),
    "route-configuration": details.then((it) => [make("pre", {}, it.configuration)]),
    "route-errors": recentFailures({ route }),
  };
}
