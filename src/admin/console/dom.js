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

/** @param {Element} control */
const nameOf = (control) => control.getAttribute("aria-label") ?? control.textContent;

/**
 * Replaces an element's content if it has changed, and keeps the focus on the same control.
 * @param {string} id
 * @param {Child[]} children
 */
export function show(id, ...children) {
  const place = at(id);
  const next = fill(/** @type {Element} */ (place.cloneNode()), {}, children);
  // A control that is replaced while it is pressed would lose the click.
  if (next.isEqualNode(place) || place.querySelector("a:active, button:active")) return;
  const focused = place.querySelector(":focus");
  place.replaceChildren(...Array.from(next.childNodes));
  const successor = focused && Array.from(place.querySelectorAll(focused.tagName)).find((it) => nameOf(it) === nameOf(focused));
  if (successor instanceof HTMLElement) successor.focus({ preventScroll: true });
}

/**
 * A column with the class `optional` is omitted if all of its cells are empty.
 * @template Row
 * @typedef {[title: string, cell: (row: Row) => Child, className?: string]} Column
 */

/**
 * On a narrow screen, a table with more than three columns shows each row as a block of labeled values.
 * @template Row
 * @param {string} caption
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 * @param {string} ifEmpty
 */
export function table(caption, columns, rows, ifEmpty) {
  if (rows.length === 0) return hint(ifEmpty);
  const shown = columns.filter(([, cell, kind]) => !kind?.includes("optional") || rows.some(cell));
  const head = shown.map(([title, , kind]) => make("th", { scope: "col", class: kind ?? "" }, title));
  const body = rows.map((row) => make("tr", {}, ...shown.map(([title, cell, kind]) => make("td", { class: kind ?? "", "data-label": title }, cell(row)))));
  return make("table", { "aria-label": caption, class: shown.length > 3 ? "stacked" : "" }, make("thead", {}, make("tr", {}, ...head)), make("tbody", {}, ...body));
}

/** @param {[name: string, value: Child][]} entries Those without a value are omitted. */
export const figures = (entries) =>
  make("dl", {}, ...entries.map(([name, value]) => value && make("div", {}, make("dt", {}, name), make("dd", {}, value))));

/** @param {string} text */
export const hint = (text) => make("p", { class: "soft" }, text);

/**
 * @param {string} label
 * @param {() => void} click
 * @param {string} [subject] Tells the buttons of different rows apart, for screen readers.
 */
export const button = (label, click, subject) => make("button", { type: "button", click, "aria-label": subject ? `${label} ${subject}` : label }, label);

/** @param {Child[]} buttons */
export const actions = (...buttons) => (buttons.some(Boolean) ? make("div", { class: "actions" }, ...buttons) : null);

/** @type {(text: string, className: string) => HTMLElement} */
export const mark = (text, className) => make("span", { class: `mark ${className}` }, text);

/** @type {(href: string, text: string) => HTMLElement} */
export const link = (href, text) => make("a", { href }, text);

/** @param {string} tenant */
export const tenantLink = (tenant) => link(`#/tenants/${encodeURIComponent(tenant)}`, tenant);

/** @param {string | null} route */
export const routeLink = (route) => (route ? link(`#/routes/${encodeURIComponent(route)}`, route) : "(none)");
