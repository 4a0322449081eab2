// Reboots of machines: the action that begins one, and its progress.

import { post } from "../core/api.js";
import { html, useState } from "../core/html.js";
import { useLive } from "../core/live.js";
import { Action } from "./dialog.js";
import { Check } from "./form.js";
import { Panel } from "./page.js";
import { Ago, prose, Status } from "./state.js";

/** The alert outlasts it. */
const FAILURE_SHOWN_MS = 3600 * 1000;

/** @param {{id?: string}} props `id`: the node; without it, all nodes */
export function Reboot({ id }) {
  const [acceptGap, setAcceptGap] = useState(false);
  const body = { ...(id ? { nodes: [id] } : { all: true }), accept_gap: acceptGap };
  return html`<${Action} needs="POST /cluster/reboot" label=${id ? "Reboot" : "Reboot all"} kind="danger" title=${id ? `Reboot ${id}?` : "Reboot all nodes, one at a time?"}
    about="Each node is drained, rebooted and reactivated. The reboot is refused if it would lose the quorum or stop a service."
    command=${["node", "reboot", id ?? "--all", ...(acceptGap ? ["--accept-gap"] : [])]}
    opened=${() => setAcceptGap(false)} run=${() => post("/cluster/reboot", body)} done="Reboot started">
    <${Check} label="Allow downtime" value=${acceptGap} set=${setAcceptGap}
      hint="Reboot even if services, floating addresses or the quorum stop while a node is down." />
  <//>`;
}

/** The reboot that is under way, or one that has just failed. @param {{id?: string}} props `id`: only if it includes this node */
export function RebootProgress({ id }) {
  const run = useLive("/cluster/reboot", { every: 5 }).data?.reboot;
  if (!run || (id && !run.nodes.includes(id))) return null;
  const running = run.status === "running";
  if (!running && !(run.status === "failed" && Date.now() - Date.parse(run.ended_at) < FAILURE_SHOWN_MS)) return null;
  const about = run.cancelling
    ? `The reboot already ends when ${run.node_id} is back. Ending it now leaves that node drained.`
    : "No more nodes are rebooted. A node that is already down is reactivated when it returns.";
  const cancel = html`<${Action} needs="POST /cluster/reboot/cancel" label="End reboot" about=${about}
    command=${["node", "reboot", "--cancel"]} run=${() => post("/cluster/reboot/cancel")} />`;
  return html`<${Panel} title="Reboot" kind="rollout" actions=${running && cancel}>
    <progress max=${run.nodes.length} value=${run.rebooted.length} aria-label="Rebooted nodes"></progress>
    <p>${run.rebooted.length} of ${run.nodes.length} nodes rebooted.</p>
    <ul class="rows">
      <li>
        <span>${run.node_id}</span><${Status} of=${running ? run.stage : run.status} tone=${running ? "busy" : "bad"} />
        <span class="grow faint">${prose(run.message)}</span>${!running && html`<${Ago} at=${run.ended_at} />`}
      </li>
    </ul>
  <//>`;
}
