// The CPU and memory that each service of a stack uses, against its limits.

import { bytes, cpuPercent } from "../../../core/format.js";
import { html, useState } from "../../../core/html.js";
import { to } from "../../../core/router.js";
import { Spark, findCurrent } from "../../../parts/chart.js";
import { Panel } from "../../../parts/page.js";

const SHOWN = 5;
const NEAR_LIMIT = 0.9;
const METRICS = [
  { field: "cpu", title: "CPU", limit: "cpu_limit", format: cpuPercent },
  { field: "memory", title: "Memory", limit: "memory_limit_bytes", format: bytes },
];

/** @param {any} history @param {string} name @param {string} field @returns {(number | null)[]} */
const readValues = (history, name, field) => history?.series.find((/** @type {any} */ row) => row.name === name)?.[field] ?? [];

/** @param {{stack: any, history: any, present: any, actions: any}} props `history`, `present`: GET /history for the period and for now */
export function Resources({ stack, history, present, actions }) {
  const [showsAll, setShowsAll] = useState(false);
  /** @type {Map<string, any>} */
  const members = new Map(stack.topology.map((/** @type {any} */ one) => [one.name, one]));
  /** @type {any[]} */
  const services = stack.services.filter((/** @type {any} */ one) => one.status !== "completed" && !members.get(one.name)?.is_migration);
  const rows = services.map(({ name, replicas, running_replicas: running }) => ({
    name,
    cells: METRICS.map(({ field, limit: key }) => {
      // The usage is a sum over the replicas, and the limit is that of each.
      const [used, limit] = [findCurrent(readValues(present, name, field), present?.step_s), (members.get(name)?.[key] ?? 0) * (running || replicas)];
      return { used, limit, share: limit && (used ?? 0) / limit };
    }),
  }));
  if (!rows.length) return null;
  const pressure = (/** @type {(typeof rows)[0]} */ row) => Math.max(...row.cells.map((cell) => cell.share));
  const busiest = [...rows].sort((one, other) => pressure(other) - pressure(one) || (other.cells[1].used ?? 0) - (one.cells[1].used ?? 0)).slice(0, SHOWN);
  const toggle = rows.length > SHOWN && html`<button type="button" class="more" aria-expanded=${showsAll} onClick=${() => setShowsAll(!showsAll)}>${showsAll ? `Show the top ${SHOWN}` : `Show all ${rows.length}`}</button>`;
  const showCell = (/** @type {string} */ name, /** @type {(typeof rows)[0]["cells"][0]} */ { used, limit, share }, /** @type {number} */ at) => {
    const { field, title, format } = METRICS[at];
    return html`<td key=${field}><span class=${share > NEAR_LIMIT ? "used near" : "used"}>
      <span class="trend-box"><${Spark} values=${readValues(history, name, field)} label=${`${title} of ${name} over time`} /></span>
      <span class="amount">
        ${used === null ? html`<span class="faint">${present ? "no data" : "–"}</span>` : format(used)}${limit > 0 && html` <span class="faint">limit ${format(limit)}</span>`}
        ${limit > 0 && used !== null && html`<span class="track"><span style=${{ width: `${100 * Math.min(1, share)}%` }}></span></span>`}
      </span>
    </span></td>`;
  };
  return html`<${Panel} title="Resources" kind="resources" actions=${html`${toggle}${actions}`}>
    <table aria-label="resource usage">
      <thead><tr><th scope="col">Service</th><th scope="col">CPU (100 % = 1 core)</th><th scope="col">Memory</th></tr></thead>
      <tbody>
        ${rows.filter((row) => showsAll || busiest.includes(row)).map(({ name, cells }) => html`<tr key=${name}>
          <td><a href=${to("apps", name, "", stack.name)}>${name}</a></td>${cells.map((cell, at) => showCell(name, cell, at))}
        </tr>`)}
      </tbody>
    </table>
  <//>`;
}
