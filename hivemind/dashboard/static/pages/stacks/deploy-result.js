// One deploy of a stack, as the cluster records it: the progress of its services, or its result.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Action } from "../../parts/dialog.js";
import { Status, prose } from "../../parts/state.js";
import { StepAfterRollout } from "../app/next-step.js";
import { RollBackData } from "../backups/restores.js";
import { FailedReplicas } from "../app/rollout.js";

/** The most services with details. */
export const SHOWN = 8;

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
/** @type {Record<string, string>} */
const TONES = { waiting: "busy", paused: "busy", ready: "good", failed: "bad" };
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

/** @param {{stack: any, deploy: any, children?: any}} props `children`: further items of the list of services */
export function DeployResult({ stack, deploy, children }) {
  const [headline, tone] = headlineOf(deploy);
  const failed = new Set(deploy.failures.map((/** @type {any} */ one) => one.name));
  const services = [...deploy.services].sort((one, other) => ORDER.indexOf(one.state) - ORDER.indexOf(other.state));
  const done = services.filter((one) => one.state === "ready").length;
  const open = services.filter((one) => one.state !== "ready" && !failed.has(one.name));
  const hidden = Math.max(0, deploy.failures.length - SHOWN) + Math.max(0, open.length - SHOWN);
  return html`
    <div class="progress" role="status"><${Status} of=${headline} tone=${tone} />${services.length > 0 && html`<span>${done} of ${services.length} services done</span>`}</div>
    ${services.length > 0 && html`<progress max=${services.length} value=${done} aria-label="Services that are done"></progress>`}
    ${deploy.message && !deploy.failures.some((/** @type {any} */ one) => one.message === deploy.message) && html`<p class="summary">${prose(deploy.message)}</p>`}
    ${deploy.warnings.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${prose(text)}</p>`)}
    ${deploy.status === "failed" && deploy.number > 1 && deploy.number === stack.last_deploy?.number && html`<div class="actions"><${RollBackData} stack=${stack.name} /></div>`}
    <ul class="outcome">
      ${deploy.failures.slice(0, SHOWN).map((/** @type {any} */ one) => html`<${Failure} key=${one.name} stack=${stack} deploy=${deploy} failure=${one} />`)}
      ${open.slice(0, SHOWN).map((one) => html`<${Progress} key=${`${one.kind}/${one.name}`} stack=${stack.name} service=${one} />`)}
      ${children}
    </ul>
    ${hidden > 0 && html`<p>and ${hidden} more</p>`}
  `;
}

/** @param {{stack: string, service: any}} props */
const Progress = ({ stack, service: { kind, name, state, ready, wanted, message } }) => html`<li>
  <h3><a href=${to(kind === "job" ? "jobs" : "apps", name, "", stack)}>${name}</a><${Status} of=${state} tone=${TONES[state]} why=${`${ready} of ${wanted} ready`} /></h3>
  ${message && html`<p>${prose(message)}</p>`}
</li>`;

/** @param {{stack: any, deploy: any, failure: any}} props */
function Failure({ stack, deploy, failure: { name, message, deployment_id: rollout, failed_replicas: replicas, advice } }) {
  // The rollback has removed a service that the deploy added.
  const service = stack.services.find((/** @type {any} */ one) => one.name === name);
  // Where the stack is not rolled back as a whole, a failed rollout still is.
  const isBack = (deploy.status === "rolled_back" || (deploy.status === "failed" && rollout && stack.failed_updates.includes(name))) && deploy.number === stack.last_deploy?.number && service?.status === "running";
  return html`<li>
    <h3>${service ? html`<a href=${to("apps", name, "", stack.name)}>${name}</a>` : name}<${Status} of="failed" /></h3>
    <p>${prose(message)}</p>
    <${FailedReplicas} rows=${replicas} />
    ${isBack && html`<p>The previous version is running: <code>${service.image}</code></p>`}
    ${advice
      ? html`<p class="next"><b>Next step:</b> ${prose(advice)}. So does <a href=${to("stacks", stack.name, "data")}>Add a database</a>.</p>`
      : html`<${StepAfterRollout} app=${{ name, namespace: stack.name }} stack=${stack.name} message=${message} replicas=${replicas} />`}
  </li>`;
}
