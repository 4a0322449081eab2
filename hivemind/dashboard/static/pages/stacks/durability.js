// Durable responses: whether their guarantee holds now, or what turning them on would cost.

import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Facts, Panel } from "../../parts/page.js";
import { Status } from "../../parts/state.js";

export const LATENCY = "Each write waits for replication, typically under 0.5 s. Reads are not delayed.";
/** @type {Record<string, [string, string]>} */
const STATES = {
  active: ["good", "A failover now would lose no acknowledged HTTP write"],
  degraded: ["bad", "Writes are acknowledged without a replica"],
  blocked: ["bad", "Writes wait or fail"],
  unreplicated: ["quiet", "Not in effect"],
};

/** @param {{of: any}} props the `durable_responses` of a stack or an app */
export function Durability({ of }) {
  const [tone, meaning] = STATES[of.state] ?? ["quiet", "Unknown"];
  const uncovered = [...of.unreplicated_volumes.map((/** @type {string} */ name) => `volume ${name}`), "WebSockets, published ports, and writes by GET requests or background jobs"];
  return html`<${Panel} title="Durable responses" actions=${html`<${Status} of=${of.state} tone=${tone} />`}>
    <${Facts} rows=${[["Now", `${[meaning, of.reason].filter(Boolean).join(": ")}.`], ["Routes", of.routes.join(", ")], ["Volumes", of.volumes.join(", ")], ["Not covered", uncovered.join(", ")], ["Added latency", LATENCY]]} />
  <//>`;
}

/** The status, or the offer for a stack with a domain and replicas. @param {{stack: any, volumes: any[]}} props */
export function StackDurability({ stack, volumes }) {
  if (stack.durable_responses) return html`<${Durability} of=${stack.durable_responses} />`;
  if (!stack.urls.length || !volumes.some((volume) => volume.copies > 1)) return null;
  return html`<${Panel} title="Durable responses" actions=${html`<${Status} of="off" tone="quiet" />`}>
    <p>A failover can lose the last seconds of writes to files, SQLite and MariaDB. With durable responses, it loses no acknowledged HTTP write. ${LATENCY}</p>
    <p>To turn them on, add <code>durable_responses: true</code> under <code>x-hivemind</code> at the top level of the compose file.</p>
    ${!stack.source && may("POST /deploy", stack.name) && html`<a class="button" href=${to("stacks", stack.name, "settings")}>Open the compose file</a>`}
  <//>`;
}
