// The audit log page.

import { call, plain } from "./api.js";
import { warning } from "./dialog.js";
import { hint, make, mark, table } from "./dom.js";
import { time } from "./format.js";

/** @param {URLSearchParams} filters */
async function auditLog(filters) {
  /** @type {{quorum: boolean, orders: {at_ms: number, by: string, what: string, refused: string | null}[]}} */
  const { quorum, orders } = await call("v1/audit");
  const text = filters.get("text") ?? "";
  // A tenant ID is percent-encoded where it is part of a path.
  const spellings = [text, encodeURIComponent(text)].map((it) => it.toLowerCase());
  const entries = orders
    .filter((it) => spellings.some((spelling) => `${it.by} ${it.what}`.toLowerCase().includes(spelling)))
    .filter((it) => !filters.has("rejected") || it.refused);
  return [quorum ? null : warning("The node has no quorum, so recent entries may be missing."), table("Audit log", [
    ["Time", (it) => time(it.at_ms)],
    ["Operator", (it) => it.by || "(loopback)", "name"],
    ["Request", (it) => make("code", {}, it.what), "text"],
    ["Rejected", (it) => it.refused && mark(plain(it.refused), "bad-text"), "text optional"],
  ], entries, "No entry matches."),
  text && hint("Voids, key rotations and key deletions do not name the tenant. Search for the grant's ID or the key's name.")];
}

/** @type {import("./pages.js").Page} */
export const auditPage = (_, filters) => ({ "audit-list": auditLog(filters) });
