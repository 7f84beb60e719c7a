// Builds elements. Text is always inserted as text, never parsed as HTML.

/** @typedef {Node | string | null | undefined} Child */

/** @param {string} id */
export const at = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {string} id */
export const input = (id) => /** @type {HTMLInputElement} */ (at(id));

/**
 * @template {Element} E
 * @param {E} element
 * @param {Record<string, string | number | (() => void)>} attributes A function is the listener of the event with that name.
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else element.setAttribute(name, `${value}`);
  }
  element.append(...children.map((child) => child ?? ""));
  return element;
}

/** @type {(tag: string, attributes: Record<string, string | (() => void)>, ...children: Child[]) => HTMLElement} */
export const make = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Child[]) => SVGElement} */
export const draw = (tag, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/**
 * Replaces an element's content, unless a control in it has the focus.
 * @param {string} id
 * @param {(Node | string)[]} children
 */
export function show(id, ...children) {
  const place = at(id);
  if (!place.contains(document.activeElement) || document.activeElement === place) place.replaceChildren(...children);
}

/**
 * @template Row
 * @param {string} caption
 * @param {[title: string, cell: (row: Row) => Child, className?: string][]} columns
 * @param {Row[]} rows
 * @param {string} ifEmpty
 */
export function table(caption, columns, rows, ifEmpty) {
  if (rows.length === 0) return make("p", { class: "soft" }, ifEmpty);
  const head = columns.map(([title, , kind]) => make("th", { scope: "col", class: kind ?? "" }, title));
  const body = rows.map((row) => make("tr", {}, ...columns.map(([, cell, kind]) => make("td", { class: kind ?? "" }, cell(row)))));
  return make("table", { "aria-label": caption }, make("thead", {}, make("tr", {}, ...head)), make("tbody", {}, ...body));
}

/** @type {(text: string, className: string) => HTMLElement} */
export const mark = (text, className) => make("span", { class: `mark ${className}` }, text);

/** @param {string} tenant */
export const tenantLink = (tenant) => make("a", { href: `#/tenants/${encodeURIComponent(tenant)}` }, tenant);
