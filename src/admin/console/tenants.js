// The list of tenants: by ID, or by their usage of one calendar quota.

import { action } from "./access.js";
import { call, search, url } from "./api.js";
import { warningsOf } from "./dialog.js";
import { actions, button, hint, input, make, table, tenantLink } from "./dom.js";
import { amount, keyParts, nonZero, termsLimit } from "./format.js";
import { matchingKeys } from "./keys.js";
import { exportAllTenants } from "./periods.js";
import { findBySecret } from "./secret_search.js";

const RESULTS = 50;

/** @type {string[]} The quotas by which tenants can be sorted. */
let sortable = [];

/**
 * Fixed windows by address or header have no usage history.
 * @param {import("./settings.js").Quota} quota
 */
function recordsUsage({ kind, key }) {
  return kind === "calendar" && !key.some((part) => (typeof part === "string" ? part === "address" : "header" in part));
}

/** @param {import("./settings.js").Quota[]} quotas */
export function updateQuotas(quotas) {
  sortable = quotas.filter((it) => recordsUsage(it) && it.key.includes("tenant")).map((it) => it.name);
}

/** @type {(text: string, limit: number) => Promise<{tenants: {tenant: string, plan: string | null}[], is_more: boolean}>} */
export const searchTenants = (text, limit) => search("v1/search/tenants", url`limit=${limit}&contains=${text}`);

/**
 * Where a search for `text` leads: to the tenant with this ID, to the tenant of the API key with this name, or to the only match.
 * @param {string} text
 * @returns {Promise<string>} Empty for the list of matches.
 */
export async function tenantOfSearch(text) {
  const [{ tenants }, { keys }] = await Promise.all([searchTenants(text, RESULTS), search("v1/keys", url`limit=1&prefix=${text}`)]);
  if (tenants.some((it) => it.tenant === text)) return text;
  if (keys[0]?.name === text) return keys[0].tenant ?? "";
  // Text that matches nothing may be a secret, so it never becomes part of the URL.
  return tenants.length === 1 ? tenants[0].tenant : "";
}

async function byId() {
  const text = input("search").value.trim();
  const found = await searchTenants(text, RESULTS);
  return [
    table("Tenants", [["Tenant", (it) => tenantLink(it.tenant), "name"], ["Plan", (it) => it.plan ?? "default limits"]],
      found.tenants, text ? `No tenant ID contains "${text}".` : "No tenants are known yet."),
    text && !found.tenants.length ? make("p", {}, "A customer who uses tokens may have no record yet. Open the tenant ", tenantLink(text), ".") : null,
    found.is_more ? hint(`These are the first ${RESULTS}. Search to see others.`) : null,
    ...(text ? await matchingKeys(text) : []),
  ];
}

/** @param {string} quota */
async function byUsage(quota) {
  /** @type {{usage: import("./usage.js").Usage[], warnings: string[]}} */
  const list = await call(url`v1/usage?quota=${quota}&sort=usage&limit=${RESULTS}`);
  return [
    ...warningsOf(list),
    table("Tenants", [
      ["Tenant", (it) => (it.key.tenant ? tenantLink(it.key.tenant) : "(none)"), "name"],
      ["Key", (it) => keyParts(it.key).join(", "), "name optional"],
      ["Plan", (it) => it.plan ?? "default limits", "name"],
      ["Limit", termsLimit, "name"],
      ["Used", (it) => `${amount(it.used)} ${it.unit}`, "number"],
      ["Overage", (it) => nonZero(it.overage), "number optional"],
      ["Paid by credit", (it) => nonZero(it.paid_by_credit ?? "0"), "number optional"],
      ["Remaining", (it) => amount(it.remaining), "number"],
    ], list.usage, `No tenant has used ${quota} in this period.`),
    hint(`The top ${RESULTS} of all tenants in the current period, by used plus overage.`),
  ];
}

/** @type {import("./pages.js").Page} */
export function tenantsPage(_, filters) {
  const selected = filters.get("quota") ?? "";
  const orders = ["", ...sortable].map((quota) =>
    make("a", { href: `#/tenants${quota && url`?quota=${quota}`}`, "aria-current": quota === selected ? "page" : "false" }, quota ? `${quota} usage` : "ID"));
  return {
    "tenant-order": Promise.resolve(sortable.length ? [hint("Sort by"), ...orders] : []),
    "tenant-actions": Promise.resolve([actions(
      action("findKey", "Find a key by its secret", () => findBySecret("")),
      button("Download usage", () => exportAllTenants(sortable)))]),
    "tenant-list": selected ? byUsage(selected) : byId(),
  };
}
