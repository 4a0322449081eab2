// The progress and the result of a stack's last deploy. All comes from the cluster, wherever the deploy was started.

import { part, withQuery } from "../../core/api.js";
import { described } from "../../core/events.js";
import { timeOfDay } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { replicaName } from "../../parts/apps.js";
import { Panel } from "../../parts/page.js";
import { Ago, Problem, Status, prose } from "../../parts/state.js";
import { findFailingReplica, useLastLines } from "../app/last-lines.js";
import { NextStep, StepAfterRollout } from "../app/next-step.js";
import { FailedReplicas } from "../app/rollout.js";
import { CancelDeploy, DeployResult, SHOWN, headlineOf, useDeploy } from "./deploy-result.js";
import { findRolledBackDraft } from "./drafts.js";
import { LastEntry } from "./history.js";

const SETTLED = ["running", "completed", "scaled_down"];
const ABANDONED = ["failed", "rolling_back", "rolled_back"];
const LOG_LINES = 200;
/** The most services that a request for events names. With more, events are selected here. */
const NAMED = 50;

/**
 * @typedef {object} Step what the deploy does to one service
 * @property {any} service
 * @property {any} deployment undefined if the service is new or unchanged
 * @property {"failed" | "rolled_back" | "failing" | "deploying" | "done"} state `failed` and `rolled_back` (by a user) are
 *   about its update; `failing` is about the version that it has
 */

/** @param {any} stack @param {any} service @param {any} deployment @returns {Step["state"]} */
function judgeStep(stack, service, deployment) {
  if (stack.failed_updates.includes(service.name)) return "failed";
  if (ABANDONED.includes(deployment?.status)) return "rolled_back";
  if (deployment && deployment.status !== "completed") return "deploying";
  if (service.status === "running" && stack.watched_apps.includes(service.name)) return "deploying";
  return SETTLED.includes(service.status) ? "done" : service.status === "deploying" ? "deploying" : "failing";
}

/**
 * The steps of the last deploy, those that went wrong first. `isKnown`: whether the states of all deployments were read.
 * @param {any} stack
 */
function useSteps(stack) {
  const ids = stack.deployment_ids;
  const path = ids.length && may("GET /deployments", stack.name) ? `/deployments?namespace=${part(stack.name)}` : null;
  const { rows = [], error } = useRows(path, { every: 5, fields: "id,app_name,status,message" });
  const deployments = rows.filter((one) => ids.includes(one.id));
  const order = ["failed", "rolled_back", "failing", "deploying", "done"];
  /** @type {Step[]} */
  const steps = stack.services.map((/** @type {any} */ service) => {
    const deployment = deployments.find((one) => one.app_name === service.name);
    return { service, deployment, state: judgeStep(stack, service, deployment) };
  });
  return { steps: steps.sort((one, other) => order.indexOf(one.state) - order.indexOf(other.state)), isKnown: deployments.length === ids.length, error };
}

/** By the state of the worst step: the headline, and its tone. */
const RESULTS = {
  failed: ["Deploy failed", "bad"],
  rolled_back: ["Deploy rolled back", "busy"],
  failing: ["Not all services are running", "bad"],
  deploying: ["Deploying", "busy"],
  done: ["Deploy succeeded", "good"],
};

/** Whether the last deploy is open, or has ended without success. @param {any} stack */
const isUnsuccessful = (stack) => Boolean(stack.last_deploy) && stack.last_deploy.status !== "succeeded";

/** After a success, and for a deploy that an earlier version did not record, the services tell the state. @param {{stack: any}} props */
export function LastDeploy({ stack }) {
  const { entry } = stack.summary;
  if (entry && entry !== String(stack.last_deploy?.number)) return html`<${LastEntry} stack=${stack} />`;
  return isUnsuccessful(stack) ? html`<${RecordedDeploy} stack=${stack} />` : stack.services.length > 0 && html`<${ServiceStates} stack=${stack} />`;
}

/** @param {{stack: any}} props */
function RecordedDeploy({ stack }) {
  const { data: deploy, error } = useDeploy(stack.name, stack.last_deploy.number);
  const { steps } = useSteps(stack);
  if (!deploy) return html`<${Problem} error=${error} />`;
  const isNamed = (/** @type {Step} */ step) => deploy.failures.some((/** @type {any} */ one) => one.name === step.service.name);
  // Without a rollback of the whole stack, more rollouts may have failed than the one that ended the deploy.
  const states = deploy.status === "failed" ? ["failing", "failed"] : ["failing"];
  const brokenSince = deploy.is_final ? steps.filter((step) => states.includes(step.state) && !isNamed(step)) : [];
  const title = html`Last deploy <span class="faint">#${deploy.number} by ${deploy.author}, <${Ago} at=${deploy.created_at} /></span>`;
  return html`<${Panel} title=${title} kind=${headlineOf(deploy)[1] === "bad" ? "rollout failed" : "rollout"} actions=${html`<${CancelDeploy} stack=${stack.name} deploy=${deploy} />`}>
    <${Problem} error=${error} />
    <${DeployResult} stack=${stack} deploy=${deploy}>${brokenSince.slice(0, SHOWN).map((step) => html`<${Outcome} key=${step.service.name} step=${step} />`)}<//>
    ${may("GET /events", stack.name) && stack.services.length > 0 && html`<${DeployLog} stack=${stack} since=${deploy.created_at} isOpen />`}
  <//>`;
}

/** @param {{stack: any}} props */
function ServiceStates({ stack }) {
  const { steps, isKnown, error } = useSteps(stack);
  const { state } = steps[0];
  if (state === "done" && !isKnown) return html`<${Problem} error=${error} />`;
  const open = steps.filter((step) => step.state !== "done");
  const [headline, tone] = RESULTS[state];
  const done = steps.length - open.length;
  return html`<${Panel} title=${html`Last deploy <span class="faint"><${Ago} at=${stack.deployed_at} /></span>`} kind=${tone === "bad" ? "rollout failed" : "rollout"}>
    <${Problem} error=${error} />
    <div class="progress" role="status"><${Status} of=${headline} tone=${tone} />${open.length > 0 && html`<span>${done} of ${steps.length} services done</span>`}</div>
    ${open.some((step) => step.state === "deploying") ? html`<progress max=${steps.length} value=${done} aria-label="Services that are done"></progress>` : open.length > 0 && html`<br />`}
    <ul class="outcome">${open.slice(0, SHOWN).map((step) => html`<${Outcome} key=${step.service.name} step=${step} />`)}</ul>
    ${open.length > SHOWN && html`<p>and ${open.length - SHOWN} more</p>`}
    ${may("GET /events", stack.name) && html`<${DeployLog} stack=${stack} since=${stack.deployed_at} isOpen=${open.length > 0} />`}
  <//>`;
}

/** @param {{step: Step}} props */
function Outcome({ step: { service, deployment, state } }) {
  const { name, namespace } = service;
  const app = useLive(`/apps/${part(name)}?namespace=${part(namespace)}`).data;
  const failedReplicas = useLive(deployment && state === "failed" ? `/deployments/${part(deployment.id)}` : null).data?.failed_replicas ?? [];
  const isUpdate = Boolean(deployment) && deployment.status !== "completed";
  const hindered = app?.containers.find((/** @type {any} */ one) => one.message && !one.retired);
  const reason = isUpdate ? deployment.message : hindered ? `${replicaName(hindered.id)}: ${hindered.message}` : service.status === "running" ? "Checking that it keeps running." : "";
  const output = useLastLines(app && state !== "failed" ? findFailingReplica(app) : undefined, namespace);
  const isBack = deployment?.status === "rolled_back";
  return html`<li>
    <h3><a href=${to("apps", name, "", namespace)}>${name}</a><${Status} of=${isUpdate ? deployment.status : state === "failed" ? "update failed" : service.status} tone=${state === "failed" ? "bad" : undefined} /></h3>
    ${reason && html`<p>${prose(reason)}</p>`}
    <${FailedReplicas} rows=${failedReplicas} />
    ${output && html`<pre class="last">${output}</pre>`}
    ${isBack && html`<p>${service.status === "running" ? "The previous version is running:" : "The previous version is restored, but not running:"} <code>${service.image}</code></p>`}
    ${state === "failed" && html`<${StepAfterRollout} app=${service} stack=${namespace} message=${reason} replicas=${failedReplicas} />`}
    ${state === "failing" && app && html`<${NextStep} app=${service} stack=${namespace} reason=${reason} output=${output} />`}
  </li>`;
}

/** The events of the stack's services since the deploy began. @param {{stack: any, since: string, isOpen: boolean}} props */
function DeployLog({ stack, since, isOpen }) {
  const isNamed = stack.services.length <= NAMED;
  const resources = isNamed ? stack.services.map((/** @type {any} */ one) => `app/${stack.name}/${one.name}`).join(",") : "apps";
  const { data, error } = useLive(withQuery("/events", { resources, limit: LOG_LINES }));
  const lines = (data?.events ?? [])
    .filter((/** @type {any} */ event) => !/^(alert|service)_/.test(event.type) && Date.parse(event.data.timestamp) >= Date.parse(since))
    .map((/** @type {any} */ event) => ({ ...described(event), time: timeOfDay(event.data.timestamp) }))
    .filter((/** @type {any} */ line) => isNamed || line.namespace === stack.name)
    .map((/** @type {any} */ { time, about, what, detail }) => `${time}  ${about}  ${what}${detail && `: ${detail}`}`);
  return html`<details class="deploy-log" open=${isOpen}>
    <summary>Deploy log</summary>
    <${Problem} error=${error} />
    <pre tabindex="0">${data ? lines.join("\n") || "No events since this deploy." : "Loading…"}</pre>
    ${stack.source && stack.last_deploy && html`<a href=${to("stacks", stack.name, `deploys/${stack.last_deploy.number}`)}>View the whole log, with the build</a>`}
  </details>`;
}

/** Says above the compose file that it is not what runs; nothing if its deploy has succeeded. @param {{stack: any}} props */
export function FileNote({ stack }) {
  const { steps } = useSteps(stack);
  const names = (/** @type {string[]} */ states) => steps.filter((step) => states.includes(step.state)).map((step) => step.service.name).join(", ");
  const [missed, failing, coming] = [names(["failed", "rolled_back"]), names(["failing"]), names(["deploying"])];
  const details = html`<a href=${to("stacks", stack.name)}>View the deploy</a>`;
  if (findRolledBackDraft(stack)) return html`<p class="problem" role="note">This file is not what is running: deploy #${stack.last_deploy.number} was rolled back. ${details}</p>`;
  if (stack.last_deploy?.status === "rolled_back") return html`<p class="caution" role="note">Deploy #${stack.last_deploy.number} was rolled back, and the previous file was restored. ${details}</p>`;
  if (missed) return html`<p class="problem" role="note">This file is not what is running: the update of ${missed} did not complete. ${details}</p>`;
  if (failing) return html`<p class="caution" role="note">This file is deployed, but not all services are running: ${failing}. ${details}</p>`;
  return coming && html`<p class="caution" role="note">This file is still being deployed: ${coming}. ${details}</p>`;
}
