// Finds and revokes an API key by its secret. The secret is sent only in the body of a request, because URLs end up in logs and in the
// browser's history.

import { mayCall } from "./access.js";
import { call } from "./api.js";
import { field, openDialog, outcome, warning } from "./dialog.js";
import { at, hint, make, tenantLink } from "./dom.js";
import { time } from "./format.js";
import { pauseStep } from "./key_dialogs.js";
import { isActive, isRevoked, stateOf } from "./keys.js";

/** The start of a generated secret, also after `Bearer`. An imported secret can have any form. */
const GENERATED_SECRET = /\bqg_\w*/;
/** Shorter text is taken for a name. */
const IMPORTED_LENGTH_MIN = 16;

/**
 * @param {string} secret
 * @returns {Promise<import("./dialog.js").Step>}
 */
async function lookUp(secret) {
  /** @type {{key: import("./keys.js").ApiKey, is_previous_secret: boolean}} */
  const { key, is_previous_secret } = await call("v1/search/keys", "POST", { secret });
  const body = [
    make("p", {}, "This is the API key ", make("b", {}, key.name), ...(key.tenant ? [" of tenant ", tenantLink(key.tenant), "."] : [", which has no tenant."])),
    stateOf(key),
    hint(`Scopes: ${key.scopes.join(" ") || "none"}. Last used: ${time(key.used_ms) || "not yet"}.`),
    is_previous_secret ? warning("This is the secret from before the key's last rotation.") : null,
  ];
  if (isRevoked(key)) return { body };
  if (!mayCall("revoke")) {
    body.push(hint("Revoking a secret requires the role operator."));
    return mayCall("updateKey") && isActive(key) ? pauseStep(key.name, ...body) : { body };
  }

  return {
    body: [...body, "If this secret has leaked, revoke it. Requests with it are rejected at once, and that cannot be undone."],
    action: "Revoke",
    isDestructive: true,
    submit: async () => outcome(await call("v1/revocations", "POST", { secret }), `This secret of ${key.name} is revoked.`),
  };
}

/** @param {string} text What the operator has entered so far. */
export function findBySecret(text) {
  const entry = field("Secret", "secret", { type: "password", required: "" });
  // Not as an attribute, which would be part of the page's markup.
  /** @type {HTMLInputElement} */ (entry.lastChild).value = text;
  openDialog("Find an API key by its secret", { body: [entry], action: "Find", submit: ({ secret }) => lookUp(secret) });
}

/**
 * Whether `text` is the secret of an API key. Only the cluster can recognize an imported one.
 * @param {string} text
 */
export async function isKnownSecret(text) {
  if (text.length < IMPORTED_LENGTH_MIN || !mayCall("findKey")) return false;
  return call("v1/search/keys", "POST", { secret: text }).then(() => true, () => false);
}

// Moves a secret out of a search field or a filter, before that field's own listeners can put it into a URL.
at("board").addEventListener("input", ({ target }) => {
  if (!(target instanceof HTMLInputElement)) return;
  const [secret] = GENERATED_SECRET.exec(target.value) ?? [];
  if (!secret) return;

  target.value = "";
  findBySecret(secret);
}, { capture: true });
