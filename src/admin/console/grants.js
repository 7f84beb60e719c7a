// A tenant's grants, and the dialogs that grant, reset and void.

import { action } from "./access.js";
import { call, listAll, url } from "./api.js";
import { field, openDialog, outcome, warningsOf } from "./dialog.js";
import { actions, hint, table } from "./dom.js";
import { amount, keyLabel, moment, nonZero } from "./format.js";

/**
 * @typedef {import("./usage.js").Usage} Usage
 * @typedef {Record<"quota" | "unit" | "kind" | "created_at" | "amount" | "left", string>
 *   & {id: string | null, key: Usage["key"], expired: boolean, voided: string | null}} Grant
 */

/** Older grants are listed only while something is left of them. */
const NEWEST_SHOWN = 20;

/** A dialog keeps its ID, so that a retry cannot grant twice. */
const randomId = () => `console-${crypto.getRandomValues(new BigUint64Array(1))[0].toString(36)}`;

/** @type {(usage: Usage, kind: "grants" | "reset", body: object) => Promise<import("./dialog.js").Step>} */
async function adjust({ quota, key, unit }, kind, body) {
  const result = await call(url`v1/quotas/${quota}/${kind}`, "POST", { key, ...body });
  const change = result.repeated ? "This ID has already granted" : "Granted";
  return outcome(result, `${change} ${amount(result.amount)} ${unit}. Remaining: ${amount(result.usage.remaining)}.`);
}

/** @param {Usage} usage */
const grant = (usage) => openDialog(`Grant ${keyLabel(usage)} to ${usage.key.tenant}`, {
  body: [
    field(`Amount in ${usage.unit}`, "amount", { required: "", inputmode: "decimal" }),
    field("ID, such as an order number", "id", { required: "", value: randomId() }),
    hint(usage.period_end ? "The grant expires at the end of the period." : "The grant does not expire."),
  ],
  action: "Grant",
  submit: (values) => adjust(usage, "grants", values),
});

/** @param {Usage} usage */
function reset(usage) {
  const id = randomId();
  openDialog(`Reset ${keyLabel(usage)} of ${usage.key.tenant}`, {
    body: ["Everything that the tenant has used becomes available again. Usage so far is still billed. This cannot be undone."],
    action: "Reset",
    isDestructive: true,
    submit: () => adjust(usage, "reset", { id }),
  });
}

/** @param {Usage} usage */
export const adjustButtons = (usage) =>
  actions(
    action("grantQuota", "Grant", () => grant(usage), keyLabel(usage)),
    usage.period_end ? action("resetQuota", "Reset", () => reset(usage), keyLabel(usage)) : null);

/** @param {Grant} target */
const voidGrant = (target) => openDialog(`Void grant ${target.id} of ${target.key.tenant}`, {
  body: [`This removes what is left of the grant: currently ${amount(target.left)} of ${amount(target.amount)} ${target.unit}. It cannot be undone.`],
  action: "Void",
  isDestructive: true,
  async submit() {
    const result = await call(url`v1/quotas/${target.quota}/void`, "POST", { id: target.id });
    const change = result.repeated ? "An earlier request has voided" : "Voided";
    return outcome(result, `${change} ${amount(result.amount)} ${target.unit}. Spent: ${amount(result.spent)}. Remaining: ${amount(result.usage.remaining)}.`);
  },
});

/** @param {Grant} it */
function stateOf(it) {
  if (it.kind === "reset") return "reset";
  if (it.voided !== null) return `${amount(it.voided)} voided`;
  if (it.expired) return "expired";
  return nonZero(it.left) ? "active" : "spent";
}

/** @param {string} tenant */
export async function grantsSection(tenant) {
  /** @type {import("./api.js").List<Grant>} */
  const list = await listAll(url`v1/grants?tenant=${tenant}`, "grants");
  list.rows.sort((one, other) => other.created_at.localeCompare(one.created_at));
  const shown = list.rows.filter((it, index) => index < NEWEST_SHOWN || nonZero(it.left));
  return [
    ...warningsOf(list),
    table("Grants", [
      ["ID", (it) => it.id ?? "(not recorded)", "name"],
      ["Quota", keyLabel, "name"],
      ["Created", (it) => moment(it.created_at)],
      ["Amount", (it) => `${amount(it.amount)} ${it.unit}`, "number"],
      ["Left", (it) => (it.kind === "grant" ? amount(it.left) : null), "number"],
      ["State", stateOf],
      ["Actions", (it) => (it.id && it.voided === null && nonZero(it.left) ? action("voidGrant", "Void", () => voidGrant(it), it.id) : null), "buttons optional"],
    ], shown, "The tenant has no grants."),
    shown.length < list.rows.length ? hint('Older grants with nothing left are omitted. "quorumgate quota grants" lists them.') : null,
  ];
}
