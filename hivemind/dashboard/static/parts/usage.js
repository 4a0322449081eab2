// What nodes, apps or containers have used: CPU, memory, network and requests over time.

import { withQuery } from "../core/api.js";
import { bytes, cpuPercent, number } from "../core/format.js";
import { html, useEffect, useMemo, useState } from "../core/html.js";
import { useLive } from "../core/live.js";
import { may } from "../core/session.js";
import { Chart, Spark, total } from "./chart.js";
import { Panel } from "./page.js";
import { Loading, Problem } from "./state.js";

export const RANGES = /** @type {[string, number][]} */ ([
  ["15 min", 900],
  ["1 h", 3600],
  ["6 h", 21600],
]);
const STEPS = 90;
const READ_S = 15;

/** @type {[string, string, (value: number | null | undefined) => string, number][]} */
const FIGURES = [
  ["cpu", "CPU (100 % = 1 core)", cpuPercent, 0.01],
  ["memory", "Memory", bytes, 0],
  ["network_rx", "Network in", (value) => (value === null || value === undefined ? "–" : `${bytes(value)}/s`), 1024],
  ["network_tx", "Network out", (value) => (value === null || value === undefined ? "–" : `${bytes(value)}/s`), 1024],
  ["requests", "Requests", (value) => (value === null || value === undefined ? "–" : `${number(value)}/s`), 1],
  ["errors", "Errors (5xx)", (value) => (value === null || value === undefined ? "–" : `${number(value)}/s`), 1],
  ["response_time", "Response time", (value) => (value === null || value === undefined ? "–" : `${number(1000 * value)} ms`), 0.01],
  ["connections", "Connections", (value) => (value === null || value === undefined ? "–" : `${number(value)}/s`), 1],
];

export const OF_REQUESTS = ["requests", "errors", "response_time"];
const BINARY = ["memory", "network_rx", "network_tx"];

/**
 * The history of `parameters`; the path changes only once in `everyS`, so that open pages share it.
 * @param {Record<string, unknown> | null} parameters of GET /history; null: nothing is read
 * @param {number} rangeS
 * @param {{steps?: number, everyS?: number}} [options]
 */
function useHistory(parameters, rangeS, { steps = STEPS, everyS = READ_S } = {}) {
  const [now, setNow] = useState(() => Math.floor(Date.now() / 1000 / everyS) * everyS);
  useEffect(() => {
    const timer = setInterval(() => document.hidden || setNow(Math.floor(Date.now() / 1000 / everyS) * everyS), everyS * 1000);
    return () => clearInterval(timer);
  }, []);
  const step = Math.max(15, Math.ceil(rangeS / steps / 15) * 15);
  const { data, error } = useLive(parameters && withQuery("/history", { ...parameters, since: now - rangeS, step: `${step}s` }), { every: 600 });
  const [last, setLast] = useState(/** @type {any} */ (null));
  useEffect(() => data && setLast(data), [data]);
  return { history: data ?? last, error };
}

/** With more apps, their figures are too much for a list that is always fresh. */
const MOST_APPS = 200;

/**
 * Columns with what each app of `apps` uses.
 * @param {any[] | undefined} apps
 * @returns {import("./table.js").Column[]}
 */
export function useUsageColumns(apps) {
  const wanted = may("GET /history") && apps && apps.length > 0 && apps.length <= MOST_APPS;
  const { history } = useHistory(wanted ? { by: "app" } : null, 900, { steps: 15, everyS: 30 });
  const rows = useMemo(() => new Map((history?.series ?? []).map((/** @type {any} */ row) => [`${row.namespace}/${row.name}`, row])), [history]);
  if (!wanted) return [];
  const values = (/** @type {any} */ app, /** @type {string} */ field) => rows.get(`${app.namespace}/${app.name}`)?.[field] ?? [];
  const last = (/** @type {any} */ app, /** @type {string} */ field) => values(app, field).findLast((/** @type {any} */ value) => value !== null) ?? null;
  const [[, , cpu], [, , memory]] = FIGURES;
  return [
    {
      title: "CPU",
      data: history,
      value: (app) => last(app, "cpu"),
      show: (app) => (last(app, "cpu") === null ? "–" : html`<span class="trend"><${Spark} values=${values(app, "cpu")} label=${`CPU of ${app.name} in the last 15 minutes`} />${cpu(last(app, "cpu"))}</span>`),
    },
    { title: "Memory", data: history, value: (app) => last(app, "memory"), show: (app) => memory(last(app, "memory")), number: true },
  ];
}

/** @param {{value: number, set: (lengthS: number) => void}} props */
export const RangeChoice = ({ value, set }) => html`<span class="choice" role="group" aria-label="Time">
  ${RANGES.map(([name, length]) => html`<button key=${name} type="button" aria-pressed=${value === length} onClick=${() => set(length)}>${name}</button>`)}
</span>`;

/** @param {any[]} rows @param {string} field */
const has = (rows, field) => rows.some((row) => row[field]?.some((/** @type {number | null} */ value) => value !== null));

/**
 * @param {object} props
 * @param {Record<string, unknown>} props.parameters of GET /history
 * @param {(name: string) => string} [props.nameOf] rows with the same name are added up, as are successive containers of a replica
 * @param {string} [props.title]
 * @param {string[]} [props.only] the fields to show; by default all
 */
export function Usage({ parameters, nameOf = (name) => name, title = "Usage", only }) {
  const [range, setRange] = useState(RANGES[0][1]);
  const { history, error } = useHistory(parameters, range);
  const rows = useMemo(() => {
    /** @type {Map<string, any[]>} */
    const named = new Map();
    for (const row of history?.series ?? []) named.set(nameOf(row.name), [...(named.get(nameOf(row.name)) ?? []), row]);
    return [...named].sort(([one], [other]) => one.localeCompare(other, undefined, { numeric: true }));
  }, [history]);
  const shown = FIGURES.filter(([field]) => (!only || only.includes(field)) && rows.some(([, same]) => has(same, field)));
  return html`<${Panel} title=${title} actions=${html`<${RangeChoice} value=${range} set=${setRange} />`} kind="usage">
    <${Problem} error=${error} />
    ${!history
      ? !error && html`<${Loading} />`
      : shown.length
        ? html`<div class="charts">
            ${shown.map(
              ([field, name, format, top]) =>
                html`<${Chart} key=${field} title=${name} start=${Date.parse(history.start) / 1000} stepS=${history.step_s} format=${format} top=${top} binary=${BINARY.includes(field)}
                  curves=${rows.filter(([, same]) => has(same, field)).map(([one, same]) => total(same.map((/** @type {any} */ row) => ({ name: one, values: row[field] ?? [] })), one))} />`,
            )}
          </div>`
        : html`<p class="nothing">No data yet. Usage is measured every 15 s.</p>`}
  <//>`;
}
