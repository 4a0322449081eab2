// The requests to a stack's domains, their server errors and their response time, with the deploys marked.

import { number } from "../../../core/format.js";
import { html, useMemo } from "../../../core/html.js";
import { Chart, total } from "../../../parts/chart.js";
import { Panel } from "../../../parts/page.js";
import { Loading } from "../../../parts/state.js";

const HEIGHT = 104;

/** @param {string} unit */
const withUnit = (unit) => (/** @type {number | null | undefined} */ value) => (value === null || value === undefined ? "–" : `${number(value)}${unit}`);

/**
 * Adds up the traffic of all services: requests and errors per minute, and the mean response time in milliseconds.
 * Nodes store nothing for an interval without requests, so that counts as 0 if a service was measured in it, and otherwise as missing.
 * @param {any[]} series the rows of GET /history
 */
export function sumTraffic(series) {
  const sum = (/** @type {(row: any) => (number | null)[]} */ read) => total(series.map((row) => ({ name: row.name, values: read(row) }))).values;
  const [measured, requests] = [sum((row) => row.cpu), sum((row) => row.requests)];
  const perMinute = (/** @type {(number | null)[]} */ rates) => measured.map((cpu, at) => (cpu === null && (rates[at] ?? null) === null ? null : 60 * (rates[at] ?? 0)));
  const waited = sum((row) => row.response_time.map((/** @type {number | null} */ seconds, /** @type {number} */ at) => (seconds === null ? null : seconds * row.requests[at])));
  return {
    requests: perMinute(requests),
    errors: perMinute(sum((row) => row.errors)),
    responseMs: requests.map((rate, at) => (rate && waited[at] !== null ? (1000 * waited[at]) / rate : null)),
  };
}

/** A failed build changes nothing that runs. @param {any[]} entries of the stack's history @returns {import("../../../parts/chart.js").Mark[]} */
const listMarks = (entries) =>
  entries
    .filter((one) => one.number && one.kind !== "build")
    .map((one) => ({ time: Date.parse(one.created_at) / 1000, label: `#${one.number}`, isBad: ["failed", "rolled_back", "rolling_back"].includes(one.status) }));

/** @param {{history: import("../../../core/live.js").Live, entries: any[], actions: any}} props */
export function Traffic({ history: { data, error }, entries, actions }) {
  const sums = useMemo(() => sumTraffic(data?.series ?? []), [data]);
  const shared = { start: Date.parse(data?.start) / 1000, stepS: data?.step_s, marks: listMarks(entries), height: HEIGHT };
  const chart = (/** @type {string} */ title, /** @type {(number | null)[]} */ values, /** @type {string} */ unit) =>
    html`<${Chart} ...${shared} title=${title} curves=${[{ name: "", values }]} format=${withUnit(unit)} formatTick=${number} top=${1} />`;
  return html`<${Panel} title="Traffic" kind="traffic" actions=${actions}>
    ${data || error
      ? html`<div class="charts">${chart("Requests", sums.requests, "/min")}${chart("Server errors", sums.errors, "/min")}${chart("Response time", sums.responseMs, " ms")}</div>`
      : html`<${Loading} />`}
  <//>`;
}
