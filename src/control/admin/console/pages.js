// Switches pages by the URL's fragment, and refreshes the routes, tenant search and tenant pages. console.js renders the overview.

import { call, messageOf } from "./api.js";
import { at, input, make, show, table, tenantLink } from "./dom.js";
import { count, plural, took } from "./format.js";
import { loadTenant, openTenant } from "./tenant.js";

const REFRESH_MS = 5000;
const SEARCH_RESULTS = 50;

/**
 * @typedef {object} Route
 * @property {string | null} route
 * @property {string | null} path
 * @property {string[]} upstreams
 * @property {string[]} quotas
 * @property {number} requests
 * @property {number} rate_limited
 * @property {number} rejected
 * @property {number} failed
 * @property {number} p50_us
 * @property {number} p99_us
 */

/** @typedef {() => void} Render */

/** @returns {Promise<Render>} */
async function loadRoutes() {
  /** @type {{routes: Route[], count: number, from_ms: number, at_ms: number, unreachable: string[]}} */
  const list = await call("v1/routes");
  const minutes = Math.max(1, Math.round((list.at_ms - list.from_ms) / 60000));
  const summary = [
    `${plural(list.count, "route")}${list.count > list.routes.length ? `, of which the busiest ${list.routes.length} are shown` : ""}.`,
    list.from_ms ? `Traffic of the last ${minutes} min.` : "No recent traffic.",
    list.unreachable.length ? `Without ${list.unreachable.join(", ")}, which did not respond.` : "",
  ];
  return () => show("route-list", make("p", { class: "soft" }, summary.join(" ")), table("Routes", [
    ["Route", (it) => it.route ?? "(none)", "name"],
    ["Requests", (it) => count(it.requests), "number"],
    ["429", (it) => count(it.rate_limited), "number"],
    ["Other 4xx", (it) => count(it.rejected), "number"],
    ["5xx", (it) => make("span", { class: it.failed ? "bad-text" : "" }, count(it.failed)), "number"],
    ["p50", (it) => (it.p50_us ? took(it.p50_us) : ""), "number"],
    ["p99", (it) => (it.p99_us ? took(it.p99_us) : ""), "number"],
    ["Path", (it) => it.path, "name"],
    ["Upstreams", (it) => it.upstreams.join(", "), "name"],
    ["Quotas", (it) => it.quotas.join(", "), "name"],
  ], list.routes, "No routes are configured."));
}

/** @returns {Promise<Render>} */
async function loadSearch() {
  const prefix = input("search").value.trim();
  /** @type {{tenants: {tenant: string, plan: string | null}[], is_more: boolean}} */
  const found = await call(`v1/search/tenants?limit=${SEARCH_RESULTS}&prefix=${encodeURIComponent(prefix)}`);
  return () => show("tenant-list",
    table("Tenants", [["Tenant", (it) => tenantLink(it.tenant), "name"], ["Plan", (it) => it.plan ?? "default limits"]],
      found.tenants, prefix ? `No tenant ID starts with "${prefix}".` : "No tenants are known yet."),
    found.is_more ? make("p", { class: "soft" }, `These are the first ${SEARCH_RESULTS}. Search to see others.`) : "");
}

/** The page that the URL names, and its tenant if it has one. */
function current() {
  const [, section, id] = /^#\/(routes|tenants)(?:\/(.+))?$/.exec(location.hash) ?? [];
  const tenant = id && new URLSearchParams(`id=${id.replace(/\+/g, "%2B").replace(/&/g, "%26")}`).get("id");
  return { section: section ?? "overview", page: tenant ? "tenant" : section ?? "overview", tenant };
}

let latest = 0;
let timer = 0;

async function refresh() {
  clearTimeout(timer);
  const number = ++latest;
  const { page, tenant } = current();
  const load = tenant ? () => loadTenant(tenant) : { routes: loadRoutes, tenants: loadSearch }[page];
  let problem = "";
  /** @type {Render | undefined} */
  let render;
  try {
    if (!document.hidden && at("login").hidden) render = await load?.();
  } catch (error) {
    problem = messageOf(error);
  }
  // A slow response must not overwrite the page that was opened meanwhile.
  if (number !== latest) return;
  render?.();
  at("page-error").textContent = problem;
  timer = setTimeout(refresh, REFRESH_MS);
}

function navigate() {
  const { section, page, tenant } = current();
  for (const name of ["overview", "routes", "tenants", "tenant"]) at(`${name}-page`).hidden = name !== page;
  for (const name of ["overview", "routes", "tenants"]) at(`${name}-link`).setAttribute("aria-current", name === section ? "page" : "false");
  if (tenant) openTenant(tenant);
  refresh();
}

at("search").addEventListener("input", () => (current().page === "tenants" ? refresh() : (location.hash = "#/tenants")));
at("search-form").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = `#/tenants/${encodeURIComponent(input("search").value.trim())}`.replace(/\/$/, "");
});
addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", refresh);
// Sent after a login, a grant or a reset.
document.addEventListener("changed", refresh);
navigate();
