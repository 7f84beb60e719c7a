// The dialogs that create, edit, pause, rotate and delete an API key.

import { call, url } from "./api.js";
import { choice, field, localTime, openDialog, outcome, warning } from "./dialog.js";
import { actions, button, make } from "./dom.js";
import { time } from "./format.js";

/** @typedef {import("./keys.js").ApiKey} ApiKey */

const SCOPES_LABEL = "Scopes, separated by spaces or commas";

/** @param {string} text */
const scopeList = (text) => text.split(/[\s,]+/).filter(Boolean);

/** @param {{name: string, key: string, warnings?: string[], unconfirmed: string[]}} response */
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
export const create = (tenant) => openDialog(`Create an API key for ${tenant}`, {
  body: [
    field("Name", "name", { required: "" }),
    field(SCOPES_LABEL, "scopes", { placeholder: "none" }),
    field("Valid for, such as 90d", "valid_for", { placeholder: "no expiry" }),
  ],
  action: "Create",
  submit: async ({ name, scopes, valid_for }) =>
    showSecret(await call("v1/keys", "POST", { name, tenant, scopes: scopeList(scopes), valid_for: valid_for || null })),
});

/** @param {ApiKey} key */
export function rotate({ name, replaced_until_ms }) {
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
export const remove = ({ name, used_ms }) => openDialog(`Delete API key ${name}`, {
  body: ["Requests with this key are rejected at once. This cannot be undone.", used_ms ? warning(`The key was last used on ${time(used_ms)}.`) : null],
  action: "Delete",
  isDestructive: true,
  submit: async () => outcome(await call(url`v1/keys/${name}`, "DELETE"), "The key is deleted."),
});

/** @type {(name: string, change: object, done: string) => Promise<import("./dialog.js").Step>} */
const update = async (name, change, done) => outcome(await call(url`v1/keys/${name}`, "PATCH", change), done);

/** @param {Record<string, string>} values */
function expiryChange(values) {
  if (values.expiry === "never") return { expires_at: null };
  if (values.expiry === "time") return { expires_at: localTime(values.time, "Enter the time at which the key expires.") };
  return values.expiry ? { valid_for: values.expiry } : {};
}

/**
 * Sends only the fields that were edited, so that it does not undo another operator's change of the others.
 * @param {ApiKey} key
 */
export function edit({ name, scopes, ends_ms }) {
  const current = scopes.join(" ");
  openDialog(`Edit API key ${name}`, {
    body: [
      field(SCOPES_LABEL, "scopes", { value: current, placeholder: "none" }),
      choice("Expires", "expiry", [
        ["", `Unchanged: ${time(ends_ms) || "never"}`],
        ["30d", "In 30 days"],
        ["90d", "In 90 days"],
        ["365d", "In a year"],
        ["time", "At a chosen time"],
        ["never", "Never"],
      ]),
      field("Your local time", "time", { type: "datetime-local" }),
    ],
    action: "Save",
    async submit(values) {
      const change = { ...expiryChange(values), ...(values.scopes === current ? {} : { scopes: scopeList(values.scopes) }) };
      if (!Object.keys(change).length) throw new Error("Change the scopes or the expiry first.");
      return update(name, change, "Saved. The secret is unchanged.");
    },
  });
}

/** @type {(name: string, ...introduction: import("./dom.js").Child[]) => import("./dialog.js").Step} */
export const pauseStep = (name, ...introduction) => ({
  body: [...introduction, "Requests with this key get 401 until it is resumed. It keeps its secret."],
  action: "Pause",
  isDestructive: true,
  submit: () => update(name, { paused: true }, "The key is paused."),
});

/** @param {ApiKey} key */
export const pause = ({ name }) => openDialog(`Pause API key ${name}`, pauseStep(name));

/** @param {ApiKey} key */
export const resume = ({ name }) => openDialog(`Resume API key ${name}`, {
  body: ["The key's secret works again. If the secret has leaked, rotate the key first."],
  action: "Resume",
  submit: () => update(name, { paused: false }, "The key is active again."),
});
