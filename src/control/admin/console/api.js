// Calls the admin API, and shows the login form if it needs a token.

import { at } from "./dom.js";

/**
 * @param {string} path
 * @param {{method?: string, signal?: AbortSignal, body?: object}} options
 */
export async function send(path, { method = "GET", signal, body } = {}) {
  const headers = new Headers(body && { "content-type": "application/json" });
  const token = sessionStorage.getItem("token");
  if (token) headers.set("authorization", `Bearer ${token}`);
  const response = await fetch(path, { method, signal, headers, body: body && JSON.stringify(body) });
  if (response.status === 401) {
    sessionStorage.removeItem("token");
    at("login").hidden = false;
    at("board").hidden = true;
    throw new Error("login required");
  }
  if (!response.ok) throw new Error((await response.json().catch(() => ({}))).detail ?? `${response.status}`);
  return response;
}

/** @type {(path: string, method?: string, body?: object) => Promise<any>} */
export const call = async (path, method, body) => (await send(path, { method, body })).json();

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : `${error}`).replace(/`/g, "");
