// A stack's traffic and the resource usage of its services, from the history that the nodes retain.

import { part } from "../../../core/api.js";
import { html, useState } from "../../../core/html.js";
import { useRows } from "../../../core/live.js";
import { may } from "../../../core/session.js";
import { Problem } from "../../../parts/state.js";
import { RANGES, RangeChoice } from "../../../parts/usage.js";
import { RecentLogs } from "./logs.js";
import { usePolled } from "./polling.js";
import { Resources } from "./resources.js";
import { Traffic } from "./traffic.js";

/** The interval between a node's samples. */
const SAMPLE_S = 15;
const STEPS = 120;

/** The shortest range that covers the stack's life, or else all that is retained. @param {any} stack @param {any[]} entries of its history */
function chooseRange(stack, entries) {
  const ageS = (Date.now() - Math.min(...[...stack.services, ...entries].map((one) => Date.parse(one.created_at)))) / 1000;
  return (RANGES.find(([, lengthS]) => lengthS >= ageS) ?? RANGES[RANGES.length - 1])[1];
}

/** Each panel is left out for a user who may not read its data. @param {{stack: any}} props */
export function Metrics({ stack }) {
  const { name } = stack;
  const seesMetrics = may("GET /history", name) && stack.services.length > 0;
  const entries = useRows(seesMetrics ? `/stacks/${part(name)}/history` : null, { fields: "number,kind,status,created_at" });
  const [chosen, setChosen] = useState(0);
  const rangeS = chosen || chooseRange(stack, entries.rows ?? []);
  const stepS = Math.max(SAMPLE_S, rangeS / STEPS);
  const path = seesMetrics ? "/history" : null;
  const period = usePolled(path, Math.min(stepS, 60), (now) => ({ stack: name, since: now - rangeS, step: `${stepS}s` }));
  // The intervals of a long period are too coarse for the present usage.
  const recent = usePolled(stepS > SAMPLE_S ? path : null, SAMPLE_S, (now) => ({ stack: name, since: now - 4 * SAMPLE_S, step: `${SAMPLE_S}s` }));
  const present = stepS > SAMPLE_S ? recent : period;
  const hasDomains = stack.services.some((/** @type {any} */ one) => one.domains.length > 0);
  const choice = html`<${RangeChoice} value=${rangeS} set=${setChosen} />`;
  const silent = (present.data?.problems ?? []).map((/** @type {any} */ one) => one.node_id);
  return html`
    <${Problem} error=${period.error ?? present.error ?? entries.error} />
    ${silent.length > 0 && html`<p class="caution" role="note">No response from ${silent.join(", ")}. The requests and usage measured there are missing.</p>`}
    ${seesMetrics && hasDomains && html`<${Traffic} history=${period} entries=${entries.rows ?? []} actions=${choice} />`}
    <div class="halves">
      ${seesMetrics && html`<${Resources} stack=${stack} history=${period.data} present=${present.data} actions=${!hasDomains && choice} />`}
      ${may("GET /apps/{app_name}/logs", name) && stack.topology.length > 0 && html`<${RecentLogs} stack=${stack} />`}
    </div>
  `;
}
