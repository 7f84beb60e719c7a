// The list of routes, and the page of one route.

import { call, search, url } from "./api.js";
import { figures, hint, link, make, routeLink, table } from "./dom.js";
import { count, plural, took } from "./format.js";
import { recentFailures, unreachableWarning } from "./requests.js";

/**
 * @typedef {{route: string | null, path: string | null} & Record<"tcp_listeners" | "hosts" | "methods" | "protection" | "upstreams" | "quotas", string[]>
 *   & Record<"requests" | "rate_limited" | "rejected" | "failed" | "cache_hits" | "cache_misses" | "p50_us" | "p99_us", number>} Route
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

/** @type {import("./dom.js").Column<Route>[]} */
const CACHE = [
  ["Cache hits", (it) => count(it.cache_hits), "number"],
  ["Cache misses", (it) => count(it.cache_misses), "number"],
];

/**
 * The cache has columns only if one of the routes has used it.
 * @param {Route[]} routes
 */
const trafficOf = (routes) => (routes.some((it) => it.cache_hits || it.cache_misses) ? [...TRAFFIC, ...CACHE] : TRAFFIC);

/** A long list of hosts is cut after this many. The route's page has all. */
const HOSTS_MAX = 3;

/**
 * What the route matches besides its hosts, or null if it is not in the active configuration.
 * @param {Route} route
 */
const pathOf = ({ path, tcp_listeners }) => (tcp_listeners.length ? `TCP on ${tcp_listeners.join(", ")}` : path);

/** @param {Route} route */
function hostsOf(route) {
  if (pathOf(route) === null) return null;
  const { hosts } = route;
  const more = hosts.length > HOSTS_MAX ? ` and ${hosts.length - HOSTS_MAX} more` : "";
  return hosts.slice(0, HOSTS_MAX).join(", ") + more || "all";
}

/** @param {Route} route */
const protectionOf = ({ protection }) => make("span", { class: protection[0] === "public" ? "care-text" : "" }, protection.join(", "));

/** @param {Route} route */
const nameOf = ({ route, upstreams, quotas }) => make("div", {}, routeLink(route),
  upstreams.length ? hint(`to ${upstreams.join(", ")}`) : null,
  quotas.length ? hint(`quotas: ${quotas.join(", ")}`) : null);

/** @param {Route} route */
const endpointsLink = ({ upstreams }) => (upstreams.length
  ? make("p", {}, `The state and last error of each endpoint of ${upstreams.join(", ")} are under `, link("#/", "Upstreams in the overview"), ".")
  : null);

/** @param {URLSearchParams} filters */
async function routeList(filters) {
  const contains = filters.get("contains") ?? "";
  /** @type {{routes: Route[], count: number, is_more: boolean, from_ms: number, at_ms: number, unreachable: string[]}} */
  const list = await search("v1/routes", url`contains=${contains}`);

  const minutes = Math.max(1, Math.round((list.at_ms - list.from_ms) / 60000));
  const summary = [
    `${contains && !list.is_more ? `${list.routes.length} of ` : ""}${plural(list.count, "route")}.`,
    list.is_more && `The busiest ${list.routes.length} are shown. Filter to see others.`,
    list.from_ms ? `Traffic of the last ${minutes} min.` : "No recent traffic.",
  ];
  return [hint(summary.filter(Boolean).join(" ")), unreachableWarning(list.unreachable), table("Routes", [
    ["Route", nameOf, "name"],
    ["Hosts", hostsOf, "name"],
    ["Path", pathOf, "name"],
    ["Methods", (it) => it.path && (it.methods.join(", ") || "all"), "name"],
    ["Protection", (it) => pathOf(it) && protectionOf(it), "name"],
    ...trafficOf(list.routes),
  ], list.routes, contains ? "No route matches." : "No routes are configured.")];
}

/** @type {import("./pages.js").Page} */
export const routesPage = (_, filters) => ({ "route-list": routeList(filters) });

/** @type {import("./pages.js").Page} */
export function routePage(route) {
  /** @type {Promise<{traffic: Route, configuration: string, unreachable: string[]}>} */
  const details = call(url`v1/routes/${route}`);
  return {
    "route-traffic": details.then((it) => [unreachableWarning(it.unreachable), figures(trafficOf([it.traffic]).map(([name, cell]) => [name, cell(it.traffic)])), endpointsLink(it.traffic)]),
    "route-configuration": details.then((it) => [make("pre", {}, it.configuration)]),
    "route-errors": recentFailures({ route }),
  };
}
