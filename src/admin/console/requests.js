// Failed and rejected requests: the filtered list, and the explanation of one request.

import { call, plain, search, url } from "./api.js";
import { openDialog, warning } from "./dialog.js";
import { hint, link, make, mark, routeLink, table, tenantLink } from "./dom.js";
import { amount, limit, plural, time, took } from "./format.js";

/**
 * @typedef {Record<"route" | "tenant" | "client" | "upstream" | "endpoint" | "reason" | "why" | "advice", string | null>
 *   & Record<"id" | "node" | "method" | "address", string> & Record<"ended_ms" | "status" | "attempts", number>
 *   & Record<"revision" | "upstream_us", number | null>
 *   & {path?: string, settings?: SettingEffect[]}
 *   & {limits: ExhaustedQuota[], shadow_rejections?: string[], charges?: Record<"quota" | "unit" | "reserved" | "used", string>[]}} RequestRecord
 * @typedef {Record<"key" | "value" | "effect", string> & Record<"cause" | "node_file", boolean>} SettingEffect
 * @typedef {{quota: string, limit: import("./format.js").Limit, left: number, retry_after_ms: number}} ExhaustedQuota
 * @typedef {{requests: RequestRecord[], silent: string[]}} FailedRequests
 */

const EXCERPT_ROWS = 5;
// A longer value of a setting is shown only in the explanation.
const CELL_VALUE_MAX = 24;

/** @param {SettingEffect} setting */
const settingLine = ({ key, value, effect, cause, node_file: isInNodeFile }) =>
  make("span", {}, cause ? "Caused by " : "Affected by ", make("code", {}, `${key}: ${value}`), `${isInNodeFile ? " (node file)" : ""}. ${plain(effect)}`);

/** @param {RequestRecord} record */
function causeCell(record) {
  const cause = record.settings?.find((it) => it.cause);
  if (!cause) return null;
  return cause.value.length > CELL_VALUE_MAX ? cause.key : `${cause.key}: ${cause.value}`;
}

/** @param {RequestRecord} record */
function explanation(record) {
  const body = [
    make("b", {}, record.reason ?? "Not rejected"),
    `${record.method} ${record.path ?? "request"}, status ${record.status} from ${record.node}${record.route ? `; route ${record.route}, revision ${record.revision}` : ""}`,
    record.why,
    ...(record.settings ?? []).map(settingLine),
    ...record.limits.map((it) => `${it.quota}: ${limit(it.limit)}; ${plural(it.left, "token")} left, retry in ${took(it.retry_after_ms * 1000)}`),
    record.shadow_rejections && `In shadow mode, would have been rejected by ${record.shadow_rejections.join(", ")}`,
    ...(record.charges ?? []).map((it) => `${it.quota}: reserved ${amount(it.reserved)}, used ${amount(it.used)} ${it.unit}`),
    record.upstream && `Sent to ${record.upstream} ${record.endpoint ?? ""}, ${plural(record.attempts, "attempt")}, waited ${took(record.upstream_us ?? 0)}`,
    [`${time(record.ended_ms)}, from ${record.address}`, record.tenant && `tenant ${record.tenant}`, record.client && `client ${record.client}`].filter(Boolean).join(", "),
    record.advice && `What to do: ${plain(record.advice)}`,
    record.tenant && make("p", {}, "Open the page of tenant ", tenantLink(record.tenant), "."),
  ];
  return { body };
}

/** @param {string} id */
export function explain(id) {
  // Other text may be a secret, which must not be sent in a URL.
  if (!/^[\da-f]{32}$/i.test(id.replace(/-/g, ""))) {
    openDialog("Explain a request", { body: ["This is not a request ID. Use the 32 hexadecimal digits of x-request-id."] });
    return;
  }
  openDialog(`Request ${id}`, call(url`v1/requests/${id}`).then(explanation));
}

/** @param {RequestRecord[]} requests */
export const requestTable = (requests, ifEmpty = "No recent failed or rejected requests.") => table("Failed and rejected requests", [
  ["Time", (it) => new Date(it.ended_ms).toLocaleTimeString("en-GB")],
  ["Status", (it) => mark(`${it.status}`, it.status >= 500 ? "bad-text" : "care-text")],
  ["Reason", (it) => it.reason ?? "upstream response"],
  ["Path", (it) => `${it.method} ${it.path ?? ""}`, "name"],
  ["Setting", causeCell, "name optional"],
  ["Route", (it) => routeLink(it.route), "name"],
  ["Tenant", (it) => it.tenant && tenantLink(it.tenant), "name optional"],
  ["Request", (it) => make("button", { class: "id", click: () => explain(it.id), "aria-label": `Explain request …${it.id.slice(-8)}` }, `…${it.id.slice(-8)}`)],
], requests, ifEmpty);

/**
 * Keeps three 429s of each tenant, so that a short list has room for other failures.
 * @param {RequestRecord[]} requests
 */
export const withFew429s = (requests) => requests.filter((request, index) => {
  const caller = request.tenant ?? request.route;
  const newer = requests.slice(0, index).filter((it) => it.status === 429 && (it.tenant ?? it.route) === caller);
  return request.status !== 429 || newer.length < 3;
});

/** @param {string[]} nodes */
export const unreachableWarning = (nodes) => (nodes.length ? warning(`Without ${nodes.join(", ")}, which did not respond.`) : null);

/**
 * The newest failures of one tenant or route, with a link to the others.
 * @param {{tenant: string} | {route: string}} filter
 */
export async function recentFailures(filter) {
  const query = new URLSearchParams(filter);
  /** @type {FailedRequests} */
  const { requests, silent } = await call(`v1/requests?${query}`);
  const shown = "tenant" in filter ? requests : withFew429s(requests);
  return [unreachableWarning(silent), requestTable(shown.slice(0, EXCERPT_ROWS)), requests.length ? link(`#/requests?${query}`, "Show more and filter") : null];
}

/** @type {import("./pages.js").Page} */
export function requestsPage(_, filters) {
  /** @type {Promise<FailedRequests>} */
  const list = search("v1/requests", `${filters}`);
  return {
    "request-list": list.then(({ requests, silent }) => [
      unreachableWarning(silent),
      requestTable(requests, "No recent request matches."),
      hint("Up to 50 matches, newest first. Busy nodes keep only a sample; the access log has every request."),
    ]),
    reasons: list.then(({ requests }) => [...new Set(requests.map((it) => it.reason))].sort().map((it) => it && new Option(it)), () => []),
  };
}
