// The progress and the result of a stack's last deploy. All comes from the cluster, wherever the deploy was started.

import { part } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { CommandButtons, sentence } from "../../parts/advice.js";
import { replicaName } from "../../parts/apps.js";
import { Panel } from "../../parts/page.js";
import { Ago, Problem, Status } from "../../parts/state.js";
import { findFailingReplica, useLastLines } from "../app/last-lines.js";
import { NextStep, StepAfterRollout } from "../app/next-step.js";
import { FailedReplicas } from "../app/rollout.js";
import { ServiceNames } from "./cause.js";
import { CancelDeploy, DeployResult, ProgressBar, headlineOf } from "./deploy-result.js";
import { findRolledBackDraft } from "./drafts.js";
import { LastEntry } from "./history.js";
import { NextSteps } from "./next-steps.js";
import { shortHash } from "./source.js";

export const SETTLED = ["running", "completed", "scaled_down"];
const ABANDONED = ["failed", "rolling_back", "rolled_back"];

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

/**
 * After a success, and for a deploy that an earlier version did not record, the services tell the state.
 * @param {{stack: any, deploy: any, children?: any}} props `deploy`: the last one, once it is loaded
 */
export function LastDeploy({ stack, deploy, children }) {
  const down = stack.services.filter((/** @type {any} */ one) => one.status === "failed");
  // A deploy that was rolled back does not explain why a service is down now.
  const isOvertaken = stack.cause === null && stack.last_deploy?.status === "rolled_back" && stack.summary.entry === String(stack.last_deploy.number);
  if (isOvertaken && down.length) return html`<${FailedServices} stack=${stack} services=${down}>${children}<//>`;
  const entry = stack.cause?.entry || stack.summary.entry;
  if (entry && entry !== String(stack.last_deploy?.number)) return html`<${LastEntry} stack=${stack} id=${entry}>${children}<//>`;
  if (isUnsuccessful(stack)) return deploy && html`<${RecordedDeploy} stack=${stack} deploy=${deploy}>${children}<//>`;
  return stack.services.length > 0 && html`<${ServiceStates} stack=${stack} deploy=${deploy}>${children}<//>`;
}

/** @param {{stack: any, deploy: any, headline: string, tone: string, children?: any}} props */
function DeployPanel({ stack, deploy, headline, tone, children }) {
  const { source } = stack;
  const commit = deploy?.source.commit;
  const title = html`<span role="status"><${Status} of=${headline} tone=${tone} /></span>
    <span class="faint">
      ${deploy && `#${deploy.number} by ${deploy.author}, `}<${Ago} at=${deploy?.created_at ?? stack.deployed_at} />
      ${commit && `, commit ${shortHash(commit)} ${commit === source?.commit_hash ? source.commit_message : ""}`}
    </span>`;
  const actions = deploy && html`<${CancelDeploy} stack=${stack.name} deploy=${deploy} /><a class="more" href=${to("stacks", stack.name, `deploys/${deploy.number}`)}>${may("GET /apps/{app_name}/logs", stack.name) ? "View the log" : "Details"}</a>`;
  return html`<${Panel} title=${title} kind=${tone === "bad" ? "rollout failed" : "rollout"} actions=${actions}>${children}<//>`;
}

/** The first step in detail, and the names of the others. @param {{stack: any, steps: Step[]}} props */
const Outcomes = ({ stack, steps: [first, ...others] }) =>
  first &&
  html`<ul class="outcome"><${Outcome} key=${first.service.name} step=${first} /></ul>
    ${others.length > 0 && html`<p><${ServiceNames} label="Not ready either" names=${others.map((step) => step.service.name)} stack=${stack} /></p>`}`;

/** @param {{stack: any, services: any[], children?: any}} props */
function FailedServices({ stack, services, children }) {
  const [headline, tone] = RESULTS.failing;
  return html`<${Panel} title=${html`<span role="status"><${Status} of=${headline} tone=${tone} /></span>`} kind="rollout failed">
    <${Outcomes} stack=${stack} steps=${services.map((service) => ({ service, state: "failing" }))} />
    <${NextSteps} stack=${stack} />
    ${children}
  <//>`;
}

/** @param {{stack: any, deploy: any, children?: any}} props */
function RecordedDeploy({ stack, deploy, children }) {
  const { steps, error } = useSteps(stack);
  const { cause } = deploy;
  const named = [...deploy.failures.map((/** @type {any} */ one) => one.name), ...(cause ? [cause.service, ...cause.blocked, ...cause.also_failed] : [])];
  // Without a rollback of the whole stack, more rollouts may have failed than the one that ended the deploy.
  const states = deploy.status === "failed" ? ["failing", "failed"] : ["failing"];
  const brokenSince = deploy.is_final ? steps.filter((step) => states.includes(step.state) && !named.includes(step.service.name)) : [];
  // The cause says whether it was rolled back.
  const [headline, tone] = cause && deploy.failures.length ? RESULTS.failed : headlineOf(deploy);
  return html`<${DeployPanel} stack=${stack} deploy=${deploy} headline=${headline} tone=${tone}>
    <${Problem} error=${error} />
    <${DeployResult} stack=${stack} deploy=${deploy} />
    <${Outcomes} stack=${stack} steps=${brokenSince} />
    ${children}
  <//>`;
}

/** @param {{stack: any, deploy: any, children?: any}} props */
function ServiceStates({ stack, deploy, children }) {
  const { steps, isKnown, error } = useSteps(stack);
  const { state } = steps[0];
  if (state === "done" && !isKnown) return html`<${Problem} error=${error} />`;
  const open = steps.filter((step) => step.state !== "done");
  const [headline, tone] = RESULTS[state];
  return html`<${DeployPanel} stack=${stack} deploy=${deploy} headline=${headline} tone=${tone}>
    <${Problem} error=${error} />
    ${state === "deploying" && html`<${ProgressBar} done=${steps.length - open.length} total=${steps.length} />`}
    ${state === "done" && stack.outage && html`<p class="summary">${stack.outage}</p>`}
    <${Outcomes} stack=${stack} steps=${open} />
    <${NextSteps} stack=${stack} />
    ${children}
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
    ${reason && html`<div class="advice"><p>${sentence(reason)}</p><${CommandButtons} stack=${namespace} text=${reason} /></div>`}
    <${FailedReplicas} rows=${failedReplicas} />
    ${output && html`<pre tabindex="0" class="last">${output}</pre>`}
    ${isBack && html`<p>${service.status === "running" ? "The previous version is running:" : "The previous version is restored, but not running:"} <code>${service.image}</code></p>`}
    ${state === "failed" && html`<${StepAfterRollout} app=${service} stack=${namespace} message=${reason} replicas=${failedReplicas} />`}
    ${state === "failing" && app && html`<${NextStep} app=${service} stack=${namespace} reason=${reason} output=${output} />`}
  </li>`;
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
