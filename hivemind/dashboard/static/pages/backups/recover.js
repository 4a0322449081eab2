// The action that recovers a stack's lost volumes and host paths.

import { part, post } from "../../core/api.js";
import { exactly } from "../../core/format.js";
import { html, useRef } from "../../core/html.js";
import { useResponse } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { Action } from "../../parts/dialog.js";
import { Loading, Problem, prose } from "../../parts/state.js";
import { NEEDS, Warnings } from "./restores.js";

/** The dry run. `shown` receives the ID of the plan that the user sees. @param {{path: string, shown: {current: string}}} props */
function Plan({ path, shown }) {
  const { data: plan, error } = useResponse(() => post(path, { dry_run: true }), [path]);
  shown.current = plan?.plan ?? "";
  if (!plan) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  if (!plan.data.length) return html`<p>No data is lost.</p>`;
  const describe = (/** @type {any} */ one) =>
    one.source ? `from ${one.description}, with the data of ${exactly(one.data_at)}. ${one.loses ? "Later writes are lost." : "No acknowledged write is lost."}` : "no usable source.";
  return html`<p>Only this data is replaced. Intact volumes, code and settings stay as they are.</p>
    <ul>
      ${plan.data.map((/** @type {any} */ one) => html`<li key=${one.name}><b>${one.name}</b>: ${describe(one)} ${prose(one.problems.join("; "))}</li>`)}
    </ul>
    <${Warnings} of=${[...plan.unfenced_nodes.map((/** @type {string} */ node) => `Node ${node} is not fenced. Continue only if it is powered off.`), ...plan.warnings]} />`;
}

/** @param {{stack: string}} props */
export function Recover({ stack }) {
  const [path, shown] = [`/stacks/${part(stack)}/recover`, useRef("")];
  // Without a plan on screen, nothing is confirmed, and the server refuses any loss.
  const run = () => goAfter(post(path, shown.current ? { plan: shown.current, confirm: true } : {}), to("backups", stack));
  return html`<${Action} needs=${NEEDS} namespace=${stack} kind="danger" label="Recover" title=${`Recover the lost data of ${stack}?`}
    command=${["stack", "recover", stack]} run=${run}><${Plan} path=${path} shown=${shown} /><//>`;
}
