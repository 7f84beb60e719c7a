// The lists of API keys: those of a tenant, and those that match a search.

import { action, mayCall } from "./access.js";
import { call, search, url } from "./api.js";
import { actions, hint, make, mark, table, tenantLink } from "./dom.js";
import { time } from "./format.js";
import { create, edit, pause, remove, resume, rotate } from "./key_dialogs.js";

/**
 * @typedef {{name: string, tenant: string | null, scopes: string[], paused: boolean}
 *   & Record<"ends_ms" | "used_ms" | "replaced_until_ms", number | null>} ApiKey
 */

const SEARCH_RESULTS = 50;

/** @param {ApiKey} key */
const isValid = ({ ends_ms }) => ends_ms === null || ends_ms > Date.now();

/** @param {ApiKey} key */
export const isActive = (key) => isValid(key) && !key.paused;

/** @param {ApiKey} key */
export const isRevoked = ({ ends_ms }) => ends_ms === 0;

/** @param {ApiKey} key */
export function stateOf(key) {
  if (isRevoked(key)) return mark("revoked", "bad-text");
  if (!isValid(key)) return mark(`${key.paused ? "paused, and " : ""}expired ${time(key.ends_ms)}`, "bad-text");

  const expiry = key.ends_ms ? `expires ${time(key.ends_ms)}` : null;
  return make("div", {},
    key.paused ? mark("paused", "care-text") : mark(expiry ?? "active", "good"),
    key.paused && expiry ? hint(expiry) : null,
    key.replaced_until_ms ? hint(`previous secret valid until ${time(key.replaced_until_ms)}`) : null);
}

/** @param {ApiKey} key */
function buttons(key) {
  // The role billing may call `updateKey` only to pause a key.
  const mayEdit = mayCall("createKey") && !isRevoked(key);
  return actions(
    mayEdit ? action("updateKey", "Edit", () => edit(key), key.name) : null,
    mayEdit && key.paused ? action("updateKey", "Resume", () => resume(key), key.name) : null,
    isActive(key) ? action("updateKey", "Pause", () => pause(key), key.name) : null,
    isValid(key) ? action("rotateKey", "Rotate", () => rotate(key), key.name) : null,
    action("deleteKey", "Delete", () => remove(key), key.name));
}

/** @type {import("./dom.js").Column<ApiKey>[]} */
const DETAILS = [
  ["State", stateOf, "text"],
  ["Scopes", (it) => it.scopes.join(" "), "name optional"],
  ["Last used", (it) => time(it.used_ms) || "not yet"],
  ["Actions", buttons, "buttons optional"],
];

/**
 * The keys whose name starts with `prefix`, including those without a tenant.
 * @param {string} prefix
 */
export async function matchingKeys(prefix) {
  /** @type {{keys: ApiKey[], is_more: boolean}} */
  const { keys, is_more } = await search("v1/keys", url`limit=${SEARCH_RESULTS}&prefix=${prefix}`);
  if (!keys.length) return [];

  return [
    hint(`API keys whose name starts with "${prefix}":`),
    table("Matching API keys", [
      ["API key", (it) => it.name, "name"],
      ["Tenant", (it) => (it.tenant ? tenantLink(it.tenant) : "(none)"), "name"],
      ...DETAILS,
    ], keys, ""),
    is_more ? hint(`These are the first ${SEARCH_RESULTS}. Type more of the name to see others.`) : null,
  ];
}

/** @param {string} tenant */
export async function keysSection(tenant) {
  /** @type {{keys: ApiKey[], is_more: boolean}} */
  const { keys, is_more } = await call(url`v1/keys?tenant=${tenant}`);
  return [
    table("API keys", [["Name", (it) => it.name, "name"], ...DETAILS], keys, "The tenant has no API keys."),
    is_more ? hint(`These are the first ${keys.length}. Search for the name of a key to see others.`) : null,
    actions(action("createKey", "Create key", () => create(tenant))),
  ];
}
