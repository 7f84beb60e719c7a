// The dialog that compares an earlier revision with the active one, and rolls back to it.

import { call } from "./api.js";
import { field, openDialog, outcome, warning, warningsOf } from "./dialog.js";
import { make } from "./dom.js";

/**
 * @param {number} revision
 * @returns {Promise<import("./dialog.js").Step>}
 */
async function preview(revision) {
  const path = `v1/config/rollback?revision=${revision}`;
  /**
   * @type {{revision: number, changed: boolean, loses_data: boolean, warnings: string[], tenants_with_records: string[],
   *   changes: {path: string, before: string | null, after: string | null}[]}}
   */
  const plan = await call(`${path}&dry_run=true`, "POST");
  if (!plan.changed) return { body: [`Revision ${revision} is identical to the active configuration.`] };
  return {
    body: [
      ...plan.changes.map((it) => make("div", {}, make("code", {}, it.path), `: ${it.before ?? "(unset)"} → ${it.after ?? "(unset)"}`)),
      ...warningsOf(plan),
      ...plan.tenants_with_records.map((tenant) => warning(`The change of tenant ${tenant} has no effect, because its record overrides it.`)),
      plan.loses_data ? field('Type "delete" to accept the loss of usage or credit', "consent", { required: "", pattern: "delete" }) : null,
    ],
    action: "Roll back",
    isDestructive: true,
    async submit() {
      const applied = await call(`${path}&expected=${plan.revision}&allow_data_loss=${plan.loses_data}`, "POST");
      const problems = Object.entries(applied.incomplete).map(([node, reason]) => warning(`Node ${node} cannot use all of it: ${reason}`));
      return outcome(applied, `Revision ${applied.revision} is active.`, ...problems);
    },
  };
}

/** @param {number} revision */
export const compare = (revision) => openDialog(`Roll back to revision ${revision}`, preview(revision));
