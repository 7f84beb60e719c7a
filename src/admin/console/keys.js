// A tenant's API keys, the search for keys, and the dialogs that create, rotate and delete them.

import { action } from "./access.js";
import { call, url } from "./api.js";
import { field, openDialog, outcome, warning } from "./dialog.js";
import { actions, button, hint, make, mark, table, tenantLink } from "./dom.js";
import { time } from "./format.js";

/**
 * @typedef {{name: string, tenant: string | null, scopes: string[]}
 *   & Record<"ends_ms" | "used_ms" | "replaced_until_ms", number | null>} ApiKey
 */

const SEARCH_RESULTS = 50;

/** @param {ApiKey} key */
const isValid = ({ ends_ms }) => ends_ms === null || ends_ms > Date.now();

/** @param {ApiKey} key */
function stateOf(key) {
  if (!isValid(key)) return mark(key.ends_ms === 0 ? "revoked" : "expired", "bad-text");
  return make("div", {}, mark(key.ends_ms ? `expires ${time(key.ends_ms)}` : "active", "good"),
    key.replaced_until_ms ? hint(`previous secret valid until ${time(key.replaced_until_ms)}`) : null);
}

/** @param {{name: string, key: string, unconfirmed: string[]}} response */
function showSecret(response) {
  const secret = make("code", { id: "secret" }, response.key);
  const copy = button("Copy", async () => {
    getSelection()?.selectAllChildren(secret);
    try {
      await navigator.clipboard.writeText(response.key);
      copy.textContent = "Copied";
    } catch {
      copy.textContent = "Copy the selected text manually";
    }
  });
  return outcome(response, `Copy the secret of ${response.name} now. It is shown only once.`, secret, actions(copy));
}

/** @param {string} tenant */
const create = (tenant) => openDialog(`Create an API key for ${tenant}`, {
  body: [
    field("Name", "name", { required: "" }),
    field("Scopes, separated by spaces", "scopes", { placeholder: "none" }),
    field("Valid for, such as 90d", "valid_for", { placeholder: "no expiry" }),
  ],
  action: "Create",
  submit: async ({ name, scopes, valid_for }) =>
    showSecret(await call("v1/keys", "POST", { name, tenant, scopes: scopes.split(/\s+/).filter(Boolean), valid_for: valid_for || null })),
});

/** @param {ApiKey} key */
function rotate({ name, replaced_until_ms }) {
  const again = replaced_until_ms !== null;
  openDialog(`Rotate API key ${name}`, {
    body: [again
      ? warning(`A rotation is in progress. The newest secret stops working at once. The one before it stays valid until ${time(replaced_until_ms)}.`)
      : field("The current secret stays valid for (0s if it has leaked)", "overlap", { value: "24h", required: "" })],
    action: "Rotate",
    isDestructive: true,
    submit: async ({ overlap }) => showSecret(await call(url`v1/keys/${name}/rotate`, "POST", { overlap, again })),
  });
}

/** @param {ApiKey} key */
const remove = ({ name, used_ms }) => openDialog(`Delete API key ${name}`, {
  body: ["Requests with this key are rejected at once. This cannot be undone.", used_ms ? warning(`The key was last used on ${time(used_ms)}.`) : null],
  action: "Delete",
  isDestructive: true,
  submit: async () => outcome(await call(url`v1/keys/${name}`, "DELETE"), "The key is deleted."),
});

/** @param {ApiKey} key */
const buttons = (key) => actions(
  isValid(key) ? action("rotateKey", "Rotate", () => rotate(key), key.name) : null,
  action("deleteKey", "Delete", () => remove(key), key.name));

/**
 * The keys whose name starts with `prefix`, including those without a tenant.
 * @param {string} prefix
 */
export async function matchingKeys(prefix) {
  /** @type {{keys: ApiKey[], is_more: boolean}} */
  const { keys, is_more } = await call(url`v1/keys?limit=${SEARCH_RESULTS}&prefix=${prefix}`);
  if (!keys.length) return [];

  return [
    hint(`API keys whose name starts with "${prefix}":`),
    table("Matching API keys", [
      ["API key", (it) => it.name, "name"],
      ["Tenant", (it) => (it.tenant ? tenantLink(it.tenant) : "(none)"), "name"],
      ["State", stateOf, "text"],
      ["Last used", (it) => time(it.used_ms) || "not yet"],
      ["Actions", buttons, "buttons optional"],
    ], keys, ""),
    is_more ? hint(`These are the first ${SEARCH_RESULTS}. Type more of the name to see others.`) : null,
  ];
}

/** @param {string} tenant */
export async function keysSection(tenant) {
  /** @type {{keys: ApiKey[], is_more: boolean}} */
  const { keys, is_more } = await call(url`v1/keys?tenant=${tenant}`);
  return [
    table("API keys", [
      ["Name", (it) => it.name, "name"],
      ["State", stateOf, "text"],
      ["Scopes", (it) => it.scopes.join(" "), "name optional"],
      ["Last used", (it) => time(it.used_ms) || "not yet"],
      ["Actions", buttons, "buttons optional"],
    ], keys, "The tenant has no API keys."),
    is_more ? hint(`These are the first ${keys.length}. "quorumgate key list" shows all keys.`) : null,
    actions(action("createKey", "Create key", () => create(tenant))),
  ];
}

/**
 * Where a search for `text` leads: to that tenant, unless only an API key has this name.
 * @param {string} text
 * @returns {Promise<string>} Empty for a key without a tenant.
 */
export async function tenantOfSearch(text) {
  const [{ tenants }, { keys }] = await Promise.all([
    call(url`v1/search/tenants?limit=1&prefix=${text}`),
    call(url`v1/keys?limit=1&prefix=${text}`),
  ]);
  return tenants[0]?.tenant !== text && keys[0]?.name === text ? keys[0].tenant ?? "" : text;
}
