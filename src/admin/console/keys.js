// A tenant's API keys, and the dialogs that create, rotate and delete them.

import { action } from "./access.js";
import { call, url } from "./api.js";
import { field, openDialog, outcome, warning } from "./dialog.js";
import { actions, button, hint, make, mark, table } from "./dom.js";
import { time } from "./format.js";

/** @typedef {{name: string, scopes: string[], ends_ms: number | null, used_ms: number | null, replaced_until_ms: number | null}} ApiKey */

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
      ["Actions", (it) => actions(
        isValid(it) ? action("rotateKey", "Rotate", () => rotate(it), it.name) : null,
        action("deleteKey", "Delete", () => remove(it), it.name)), "buttons optional"],
    ], keys, "The tenant has no API keys."),
    is_more ? hint(`These are the first ${keys.length}. "quorumgate key list" shows all keys.`) : null,
    actions(action("createKey", "Create key", () => create(tenant))),
  ];
}
