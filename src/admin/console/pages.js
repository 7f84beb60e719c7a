// Switches pages by the URL's fragment, which also holds their filters, and refreshes the open page. console.js renders the overview.

import { loadOperator } from "./access.js";
import { messageOf, url } from "./api.js";
import { auditPage } from "./audit.js";
import { certificatesPage } from "./certificates.js";
import { at, input, make, show } from "./dom.js";
import { requestsPage } from "./requests.js";
import { routePage, routesPage } from "./routes.js";
import { findBySecret, isKnownSecret } from "./secret_search.js";
import { tenantPage } from "./tenant.js";
import { tenantOfSearch, tenantsPage } from "./tenants.js";

const REFRESH_MS = 5000;

/**
 * Loads the content of a page's elements, by their IDs. Each loads separately, so that one failure does not hide the others.
 * @typedef {(id: string, filters: URLSearchParams) => Record<string, Promise<import("./dom.js").Child[]>>} Page
 */

/** @type {Record<string, Page>} */
const PAGES = {
  overview: () => ({}),
  routes: routesPage,
  route: routePage,
  tenants: tenantsPage,
  tenant: tenantPage,
  requests: requestsPage,
  certificates: certificatesPage,
  audit: auditPage,
};

function current() {
  const [, section = "overview", encoded = "", query] = /^#\/(routes|tenants|requests|certificates|audit)(?:\/([^?]*))?(?:\?(.*))?$/.exec(location.hash) ?? [];
  // Unlike decodeURIComponent, this accepts a stray percent sign.
  const id = new URLSearchParams(`id=${encoded.replace(/\+/g, "%2B").replace(/&/g, "%26")}`).get("id") ?? "";
  return { section, page: (id && { routes: "route", tenants: "tenant" }[section]) || section, id, filters: new URLSearchParams(query) };
}

/** @type {(parent: HTMLElement) => HTMLInputElement[]} */
const filterFields = (parent) => Array.from(parent.querySelectorAll(".filters [name]"));

let latest = 0;
let timer = 0;
/** @type {Set<string>} The IDs of the elements that the open page has filled. */
const filled = new Set();

async function refresh() {
  clearTimeout(timer);
  const number = ++latest;
  // A slow response must not overwrite the page that was opened meanwhile.
  const isLatest = () => number === latest;
  const { page, id, filters } = current();
  if (!document.hidden && at("login").hidden) {
    const problem = await loadOperator().then(() => "", messageOf);
    if (!isLatest()) return;
    at("page-error").textContent = problem;
    await Promise.all(Object.entries(problem ? {} : PAGES[page](id, filters)).map(async ([place, loading]) => {
      const content = await loading.catch((error) => [make("p", { class: "bad-text", role: "alert" }, messageOf(error))]);
      if (!isLatest()) return;
      filled.add(place);
      show(place, ...content);
    }));
  }
  if (isLatest()) timer = setTimeout(refresh, REFRESH_MS);
}

function navigate() {
  const { section, page, id, filters } = current();
  for (const name of Object.keys(PAGES)) {
    at(`${name}-page`).hidden = name !== page;
    document.getElementById(`${name}-link`)?.setAttribute("aria-current", name === section ? "page" : "false");
  }
  // The buttons of one tenant must never appear under the name of another.
  for (const place of filled) at(place).replaceChildren();
  filled.clear();
  if (page !== section) at(`${page}-title`).textContent = id;
  for (const field of filterFields(at(`${page}-page`))) field.value = filters.get(field.name) ?? "";
  refresh();
}

/** @param {Event} event */
function applyFilters(event) {
  event.preventDefault();
  const { section, page } = current();
  const values = filterFields(at(`${page}-page`)).map((field) => [field.name, field.value.trim()]);
  history.replaceState(null, "", `#/${section}?${new URLSearchParams(values.filter(([, value]) => value))}`);
  refresh();
}

document.querySelectorAll(".filters").forEach((form) => {
  form.addEventListener("submit", applyFilters);
  form.addEventListener("change", applyFilters);
});
at("search").addEventListener("input", () => (location.hash === "#/tenants" ? refresh() : (location.hash = "#/tenants")));
at("search-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  const text = input("search").value.trim();
  if (await isKnownSecret(text)) {
    input("search").value = "";
    refresh();
    findBySecret(text);
    return;
  }

  const tenant = await tenantOfSearch(text).catch(() => "");
  location.hash = url`#/tenants/${tenant}`.replace(/\/$/, "");
});
addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", refresh);
// Sent after a login, and after each change.
document.addEventListener("changed", refresh);
navigate();
