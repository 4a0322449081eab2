// One deploy of a stack, as the cluster records it: its steps and the progress of its services, or its result.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Advice, sentence } from "../../parts/advice.js";
import { Action } from "../../parts/dialog.js";
import { Status, prose } from "../../parts/state.js";
import { RollBackData } from "../backups/restores.js";
import { Cause } from "./cause.js";
import { ContainerLog, DeploySteps } from "./deploy-steps.js";

/** The most services whose progress is listed. */
const SHOWN = 3;

/** By the status of a deploy: the headline, and its tone. @type {Record<string, [string, string]>} */
const HEADLINES = {
  queued: ["Waiting for the previous deploy", "busy"],
  applying: ["Deploying", "busy"],
  finishing: ["Finishing the deploy", "busy"],
  rolling_back: ["Rolling back", "busy"],
  succeeded: ["Deploy succeeded", "good"],
  rolled_back: ["Deploy rolled back", "busy"],
  failed: ["Deploy failed", "bad"],
  superseded: ["Deploy superseded", "quiet"],
};
const ORDER = ["failed", "paused", "waiting", "ready"];

/** The headline and its tone. A rollback without failures is one that a user asked for. @param {any} deploy @returns {[string, string]} */
export function headlineOf({ status, failures }) {
  if (failures.length && status === "rolled_back") return ["Deploy failed and was rolled back", "bad"];
  if (failures.length && status === "rolling_back") return ["Deploy failed, rolling back", "bad"];
  return HEADLINES[status] ?? [status, "busy"];
}

/** The path of a deploy. @param {string} stack @param {number} number */
const pathOf = (stack, number) => `/stacks/${part(stack)}/deploys/${number}`;

/** The present state of a deploy. @param {string} stack @param {number | null | undefined} number nothing is read without it */
export const useDeploy = (stack, number) => useLive(number ? pathOf(stack, number) : null, { every: 3 });

/** @param {{stack: string, deploy: any}} props */
export const CancelDeploy = ({ stack, deploy }) =>
  !deploy.is_final &&
  deploy.status !== "rolling_back" &&
  html`<${Action} needs="PUT /apps/{app_name}" namespace=${stack} label="Cancel deploy" title=${`Cancel deploy #${deploy.number} of ${stack}?`} command=${["stack", "cancel", stack]}
    about="Its changes are rolled back, unless it is the stack's first deploy. A running migration finishes first, and its changes to the data stay."
    run=${() => post(`${pathOf(stack, deploy.number)}/cancel`)} />`;

/** @param {{deploy: any}} props */
export function DeployHeadline({ deploy }) {
  const [headline, tone] = headlineOf(deploy);
  return html`<div class="progress" role="status"><${Status} of=${headline} tone=${tone} /></div>`;
}

/** @param {{done: number, total: number}} props */
export const ProgressBar = ({ done, total }) => html`<p>${done} of ${total} services done</p><progress max=${total} value=${done} aria-label="Services that are done"></progress>`;

/** The steps of a deploy with its progress, or why it failed. @param {{stack: any, deploy: any}} props */
export function DeployResult({ stack, deploy }) {
  const { cause } = deploy;
  const services = cause ? [] : [...deploy.services].sort((one, other) => ORDER.indexOf(one.state) - ORDER.indexOf(other.state));
  const open = services.filter((one) => one.state !== "ready");
  const isLast = deploy.number === stack.last_deploy?.number;
  const isNextStep = stack.cause?.entry === cause?.entry && stack.next_steps?.some((/** @type {any} */ one) => one.action === "roll_back_with_data");
  const offersData = isLast && !isNextStep && ((deploy.status === "failed" && deploy.number > 1) || cause?.next_step?.kind === "roll_back_with_data");
  const count = `${services.length - open.length} of ${services.length} services done`;
  return html`
    <${DeploySteps} steps=${deploy.steps} />
    ${cause ? html`<${Cause} stack=${stack} cause=${cause} />` : deploy.message && !open.length && html`<p class="summary">${sentence(deploy.message)}</p>`}
    ${isLast && deploy.status === "succeeded" && stack.outage && html`<p class="summary">${stack.outage}</p>`}
    ${open.length > 0 &&
    html`<ul class="outcome waiting">${open.slice(0, SHOWN).map((one) => html`<${Progress} key=${`${one.kind}/${one.name}`} stack=${stack.name} service=${one} />`)}</ul>
      ${services.length > 1 && html`<p class="faint">${count}</p>`}`}
    ${!cause && html`<${ContainerLog} stack=${stack.name} steps=${deploy.steps} />`}
    ${deploy.warnings.map((/** @type {string} */ text) => html`<${Advice} key=${text} stack=${stack.name} text=${text} />`)}
    ${offersData && html`<div class="actions"><${RollBackData} stack=${stack.name} /></div>`}
  `;
}

/** The sentence on a service's progress, in which its name is a link. @param {{stack: string, service: any}} props */
function Progress({ stack, service: { kind, name, state, summary, message } }) {
  const words = (summary || `${name}: ${message || state}`).split(" ");
  const at = Math.max(0, words.indexOf(name));
  const link = html`<a href=${to(kind === "job" ? "jobs" : "apps", name, "", stack)}>${words[at]}</a>`;
  return html`<li><p>${words.slice(0, at).join(" ")} ${link} ${prose(words.slice(at + 1).join(" "))}</p></li>`;
}
