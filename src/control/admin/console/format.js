// Formats numbers, times and limits.

/** @typedef {string | {rate?: string, at_most?: string, burst?: number}} Limit */

export const whole = new Intl.NumberFormat("en");

/** @param {number} number */
export const count = (number) => (number >= 1e6 ? `${(number / 1e6).toFixed(1)} M` : whole.format(Math.round(number)));

/** @param {number} number */
export const rate = (number) => (number > 0 && number < 10 ? number.toFixed(1) : count(number));

/** @param {number | null} ms */
export const time = (ms) => (ms ? new Date(ms).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" }) : "");

/** @param {number} ms */
export const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit" });

/** @type {(number: number, word: string) => string} */
export const plural = (number, word) => `${whole.format(number)} ${word}${number === 1 ? "" : "s"}`;

/** @param {number} us */
export function took(us) {
  if (us < 1000) return `${Math.round(us)} µs`;
  return us < 1e6 ? `${(us / 1000).toFixed(us < 1e4 ? 1 : 0)} ms` : `${(us / 1e6).toFixed(1)} s`;
}

/**
 * Groups the digits of a decimal string, without rounding it. Other strings, such as `unlimited` and `5/s`, are unchanged.
 * @param {string} decimal
 */
export const amount = (decimal) => decimal.replace(/^\d+(?=\.|$)/, (digits) => whole.format(BigInt(digits)));

/** @param {Limit} value */
export function limit(value) {
  if (typeof value === "string") return amount(value);
  return [value.rate ?? value.at_most, value.burst ? `burst ${whole.format(value.burst)}` : null].filter(Boolean).join(", ");
}

/**
 * A limit with what it counts, such as `500 USD per month`.
 * @param {Limit} value
 * @param {{kind: string, unit: string, period: string | null}} quota
 */
export function quotaLimit(value, quota) {
  if (value === "unlimited") return "unlimited";
  if (quota.kind === "concurrency") return `${limit(value)} concurrent`;
  const unit = quota.unit === "requests" ? "" : ` ${quota.unit}`;
  if (quota.kind !== "calendar") return `${limit(value)}${unit && ` in${unit}`}`;
  return `${limit(value)}${unit}${quota.period === "never" ? " in total" : ` per ${quota.period}`}`;
}
