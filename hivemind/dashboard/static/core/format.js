// Values as users read them.

/** @param {number | string | null | undefined} count also as users write it: "64M" */
export function bytes(count) {
  if (count === null || count === undefined) return "–";
  if (typeof count === "string") return count;
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let at = 0;
  for (; count >= 1024 && at < units.length - 1; at++) count /= 1024;
  return `${count >= 100 || at === 0 ? Math.round(count) : count.toFixed(1)} ${units[at]}`;
}

/** @param {number | null | undefined} value */
export function number(value) {
  if (value === null || value === undefined) return "–";
  return value.toLocaleString(undefined, { maximumFractionDigits: value >= 100 ? 0 : value >= 1 ? 1 : 2 });
}

/** CPU usage as `docker stats` shows it: 100 % is one core. @param {number | null | undefined} cores */
export const cpuPercent = (cores) => (cores === null || cores === undefined ? "–" : `${number(100 * cores)} %`);

/** @param {number} part @param {number} whole */
export const percent = (part, whole) => (whole ? `${Math.round((100 * part) / whole)} %` : "–");

const STEPS = /** @type {[number, string][]} */ ([
  [60, "s"],
  [60, "min"],
  [24, "h"],
  [365, "d"],
]);

/** A length of time in its largest unit: "5 min". @param {number} seconds */
export function duration(seconds) {
  let value = Math.max(0, Math.round(seconds));
  for (const [size, unit] of STEPS) {
    if (value < size) return `${value} ${unit}`;
    value = Math.floor(value / size);
  }
  return `${value} y`;
}

/** A length of time in the largest unit that says it exactly: "90 s". @param {number} seconds */
export function exactDuration(seconds) {
  let value = seconds;
  for (const [size, unit] of STEPS) {
    if (value < size || value % size) return `${value} ${unit}`;
    value /= size;
  }
  return `${value} y`;
}

/** How long ago `time` was: "5 min ago", or "in 5 min". @param {string | null | undefined} time as the API writes it */
export function ago(time) {
  if (!time) return "–";
  const seconds = (Date.now() - Date.parse(time)) / 1000;
  if (seconds < -1) return `in ${duration(-seconds)}`;
  return seconds < 5 ? "just now" : `${duration(seconds)} ago`;
}

// Made once, because that takes longer than its use, and tables and logs have thousands of times.
const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "short", timeStyle: "medium" });
const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });

/** @param {string | null | undefined} time */
export const exactly = (time) => (time ? DATE.format(new Date(time)) : "");

/** The time of the day. @param {string} time */
export const timeOfDay = (time) => TIME.format(new Date(time));

/** A status as words: "rolled_back" → "rolled back". An app without replicas is "stopped". @param {string} status */
export const words = (status) => (status === "scaled_down" ? "stopped" : status.replaceAll("_", " "));

/** The dashboard's names for two resource types of the API. @type {Record<string, string>} */
const KINDS = { app: "service", service: "load balancer" };

/** Words that begin with a resource type of the API: "app_created" → "service created". @param {string} kind */
export const kindName = (kind) => words(kind).replace(/^(app|service)\b/, (word) => KINDS[word]);

/** Rewords a message of the API, which says app and pipeline where the dashboard says service and deploy. @param {string} text */
export const inStackTerms = (text) =>
  text
    .replace(/^App /, "Service ")
    .replace(/\bapp(?= '[\w./-]+')/g, "service")
    .replace(/^Pipeline ([\w.-]+)\/\1 failed/, "Deploy of $1 failed")
    .replace(/^run \d+ of pipeline ([\w.-]+)\/\1: /, "");

/** @param {number} count @param {string} one @param {string} [more] */
export const plural = (count, one, more = `${one}s`) => `${count.toLocaleString()} ${count === 1 ? one : more}`;
