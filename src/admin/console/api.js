// Calls the admin API, and shows the login form if it needs a token.

import { withControls } from "./commands.js";
import { at } from "./dom.js";

const TIMEOUT_MS = 60_000;
const PAGES_MAX = 10;

/**
 * @param {string} path
 * @param {{method?: string, signal?: AbortSignal, body?: object, query?: string}} options
 */
export async function send(path, { method = "GET", signal, body, query } = {}) {
  // Also without a body: behind a proxy that replaces Host, the node could take a POST without it for a forged one.
  const headers = new Headers(method === "GET" ? {} : { "content-type": "application/json" });
  const token = sessionStorage.getItem("token");
  if (token) headers.set("authorization", `Bearer ${token}`);
  // The name in the audit log, on the loopback listener.
  else headers.set("quorumgate-by", "console");
  if (query) headers.set("quorumgate-query", query);
  const response = await fetch(path, { method, signal, headers, cache: "no-store", body: body && JSON.stringify(body) }).catch(() => {
    throw new Error(method === "GET" ? "The node did not respond" : "The node did not respond. The change may or may not have been made.");
  });
  // A late response to a request with another token must not undo a login.
  if (response.status === 401 && token === sessionStorage.getItem("token")) {
    if (token) at("login-error").textContent = "The token is not valid, or has expired.";
    sessionStorage.removeItem("token");
    at("login").hidden = false;
    at("board").hidden = true;
    throw new Error("login required");
  }
  if (!response.ok) throw new Error((await response.json().catch(() => ({}))).detail ?? `${response.status}`);
  return response;
}

/** @type {(...request: Parameters<typeof send>) => Promise<any>} */
async function receive(path, options) {
  const timeout = new AbortController();
  const timer = setTimeout(() => timeout.abort(), TIMEOUT_MS);
  try {
    return await (await send(path, { ...options, signal: timeout.signal })).json();
  } finally {
    clearTimeout(timer);
  }
}

/** @type {(path: string, method?: string, body?: object) => Promise<any>} */
export const call = (path, method, body) => receive(path, { method, body });

/**
 * Reads a list by text that the operator has entered. That may be a secret, so the query is sent in a header.
 * @type {(path: string, query: string) => Promise<any>}
 */
export const search = (path, query) => receive(path, { query });

/**
 * @template Row
 * @typedef {{rows: Row[], warnings: string[], complete: boolean}} List
 */

/**
 * Reads the pages of a list of usage or grants. If rows may be missing, there is a warning.
 * @param {string} path With a query.
 * @param {string} field The field that holds the rows.
 * @returns {Promise<List<any>>}
 */
export async function listAll(path, field, pagesMax = PAGES_MAX) {
  const pages = [];
  let next = "";
  do {
    pages.push(await call(next ? path + url`&after=${next}` : path));
    next = pages[pages.length - 1].next;
  } while (next && pages.length < pagesMax);
  const rows = pages.flatMap((page) => page[field]);
  const warnings = new Set(pages.flatMap((page) => page.warnings));
  if (pages.some((page) => !page.quorum)) warnings.add("The node has no quorum, so rows may be missing or out of date.");
  if (next) warnings.add(`Rows are missing, because the console reads only ${rows.length}. The CLI lists all rows.`);
  return { rows, warnings: [...warnings], complete: !next && pages.every((page) => page.complete) };
}

/**
 * A template tag that percent-encodes its values.
 * @type {(parts: TemplateStringsArray, ...values: (string | number)[]) => string}
 */
export const url = (parts, ...values) => String.raw(parts, ...values.map(encodeURIComponent));

/**
 * A message of the API without its backticks, and with the console's controls in place of shell commands.
 * @param {string} message
 */
export const plain = (message) => withControls(message).replace(/`/g, "");

/** @param {unknown} error */
export const messageOf = (error) => plain(error instanceof Error ? error.message : `${error}`);
