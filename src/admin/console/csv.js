// Usage as CSV, in the format of `quorumgate usage --csv`. src/command/usage/csv.rs explains the rules that keep a spreadsheet from
// evaluating or converting a cell, and tests/third_party/console.py compares the two outputs.

/** @typedef {import("./usage.js").Usage} Usage */

const FORMULA = /^([\t\r\n]|[\p{White_Space}"]*[=+\-@＝＋－＠])/u;
const INTEGER_DIGITS_MAX = 11;
const MONTHS = ["january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november", "december"];

/**
 * Whether a spreadsheet would read the cell as a number, date or boolean that it writes differently.
 * @param {string} original
 */
function isConverted(original) {
  const cell = original.trim().toLowerCase();
  if (!/\d/.test(cell)) return cell === "true" || cell === "false";
  if (/^\d+$/.test(cell)) return cell.length > INTEGER_DIGITS_MAX || /^0./.test(cell);
  const words = cell.split(/[\d .,:/\-+%$()]/).filter(Boolean).join(" ");
  if (["e", "t", "am", "pm", "t z"].includes(words)) return /^[\d.]/.test(cell);
  return words === "" || (words.length >= 3 && MONTHS.some((month) => month.startsWith(words)));
}

/** Many locales split at semicolons, so each part may become a cell. */
const asText = (cell = "") =>
  cell.split(";").map((part, index) => (FORMULA.test(part) || (index === 0 && (part.startsWith("'") || isConverted(cell))) ? `'${part}` : part)).join(";");

/** @param {object} flat */
const sortedJson = (flat) => JSON.stringify(flat, Object.keys(flat).sort());

/** @type {Record<string, (row: Usage) => string | boolean | null>} */
const COLUMNS = {
  quota: (row) => asText(row.quota),
  tenant: (row) => asText(row.key.tenant),
  client: (row) => asText(row.key.client),
  origin: (row) => asText(row.key.origin),
  route: (row) => asText(row.key.route),
  claims: (row) => asText(row.key.claims && sortedJson(row.key.claims)),
  period: (row) => row.period,
  period_start: (row) => row.period_start,
  period_end: (row) => row.period_end,
  unit: (row) => row.unit,
  limit: (row) => row.limit,
  granted: (row) => row.granted,
  used: (row) => row.used,
  overage: (row) => row.overage,
  lost: (row) => row.lost,
  remaining: (row) => row.remaining,
  final: (row) => row.final,
  id: (row) => asText(row.id),
  plan: (row) => asText(row.plan ?? ""),
  included: (row) => row.included,
  incomplete: (row) => row.incomplete,
  earlier_terms: (row) => (row.earlier_terms.length ? `[${row.earlier_terms.map(sortedJson)}]` : null),
  shadow: (row) => row.shadow,
};

/** @param {string} cell */
const quoted = (cell) => (/[",\r\n]/.test(cell) ? `"${cell.replace(/"/g, '""')}"` : cell);

/** @param {Usage[]} rows */
export function toCsv(rows) {
  const columns = { ...COLUMNS };
  if (rows.some((row) => row.key.model)) columns.key_model = (row) => asText(row.key.model);
  columns.paid_by_credit = (row) => row.paid_by_credit ?? "0";
  columns.waived = (row) => row.waived ?? "0";
  columns.reserved = (row) => row.reserved ?? "0";
  const lines = rows.map((row) => Object.values(columns).map((cell) => quoted(`${cell(row) ?? ""}`)).join(","));
  return [Object.keys(columns).join(","), ...lines.sort(), ""].join("\n");
}
