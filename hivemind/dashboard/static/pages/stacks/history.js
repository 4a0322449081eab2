// The history of a stack: its deploys, failed builds, rollbacks and restores, each with one number and one log.

import { part, post } from "../../core/api.js";
import { kindName, plural } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Advice, sentence } from "../../parts/advice.js";
import { actions, since } from "../../parts/columns.js";
import { Action } from "../../parts/dialog.js";
import { Panel } from "../../parts/page.js";
import { Ago, Loading, Problem, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { StepLog } from "../pipelines/log.js";
import { Cause } from "./cause.js";
import { CancelDeploy, DeployHeadline, DeployResult, useDeploy } from "./deploy-result.js";
import { BuildLog, DeploySteps } from "./deploy-steps.js";
import { RollBack } from "./roll-back.js";

const NAMED = 3;
/** By the status of an entry; the others are in progress. @type {Record<string, string>} */
const TONES = { succeeded: "good", failed: "bad", rolled_back: "bad", cancelled: "quiet", superseded: "quiet" };

/** @param {any[]} changes */
const listChanged = (changes) => changes.filter((one) => one.change !== "none");

/** @param {any[]} changes */
function summarize(changes) {
  // Services come first: secrets and volumes mostly change with them.
  const sorted = listChanged(changes).sort((one, other) => Number(other.kind === "app") - Number(one.kind === "app"));
  const texts = sorted.map(({ kind, name, change }) => `${change} ${kind === "app" ? "" : `${kindName(kind)} `}${name}`);
  return [...texts.slice(0, NAMED), ...(texts.length > NAMED ? [`${texts.length - NAMED} more`] : [])].join(", ") || "no changes";
}

/** The title of an entry, with a count in place of a long list of variables. @param {any} entry */
function describe({ kind, title }) {
  const short = title.replace(/variable [^\s,]+(, variable [^\s,]+){2,}/g, (/** @type {string} */ list) => plural(list.split(", ").length, "variable"));
  return kind === "deploy" ? short : `${kind}: ${short}`;
}

/** @param {{entry: any}} props */
const Result = ({ entry }) => html`<${Status} of=${entry.status} tone=${TONES[entry.status] ?? "busy"} why=${entry.current ? "current" : ""} />`;

/** @param {{stack: string, entry: any}} props */
const CancelBuild = ({ stack, entry }) =>
  html`<${Action} needs="POST /cicd/pipelines/{id}/runs/{run_id}/cancel" namespace=${stack} label="Cancel build" title=${`Cancel the build of ${entry.title}?`}
    command=${["pipeline", "cancel", `${stack}/${stack}`, entry.run_id]} run=${() => post(`/cicd/pipelines/${part(stack)}/runs/${part(entry.run_id)}/cancel?namespace=${part(stack)}`)} />`;

/** @param {{stack: any, entry: any}} props */
const Actions = ({ stack, entry }) =>
  entry.deploy
    ? html`<${CancelDeploy} stack=${stack.name} deploy=${{ ...entry, number: entry.deploy }} />${entry.can_roll_back && html`<${RollBack} stack=${stack.name} deploy=${entry.deploy} />`}`
    : entry.status === "building" && html`<${CancelBuild} stack=${stack.name} entry=${entry} />`;

/** @param {{stack: any}} props */
export function History({ stack }) {
  const { rows, error } = useRows(`/stacks/${part(stack.name)}/history`, { every: 3 });
  /** @type {import("../../parts/table.js").Column[]} */
  const columns = [
    { title: "Number", width: "1%", value: (one) => Number(one.number ?? Infinity), show: (one) => (one.number ? `#${one.number}` : "next") },
    { title: "Result", value: (one) => one.status, show: (one) => html`<${Result} entry=${one} />` },
    { title: "Source", width: "28%", small: true, wraps: true, value: describe },
    { ...since("Started", "created_at"), small: true },
    { title: "By", wide: true, value: (one) => one.author },
    { title: "Changes", width: "24%", wraps: true, value: (one) => (one.deploy ? summarize(one.changes) : one.message.split("\n")[0]) },
    // On phones, the page of an entry has them.
    { ...actions((one) => html`<${Actions} stack=${stack} entry=${one} />`), small: false },
  ];
  return html`<${Panel} title="Deploys" kind="history">
    <${Table} plain label="deploys" rows=${rows} error=${error} columns=${columns} id=${(/** @type {any} */ one) => one.id}
      href=${(/** @type {any} */ one) => to("stacks", stack.name, `deploys/${one.id}`)} empty=${html`<p class="nothing">No deploys are recorded yet. The next one will be.</p>`} />
  <//>`;
}

/** @param {{title: string, changes: any[]}} props */
const Changes = ({ title, changes }) => html`<${Panel} title=${title} kind="plan">
  <ul class="rows">
    ${listChanged(changes).map(({ kind, name, change, image, fields }) => html`<li key=${`${kind}/${name}`}>
      <${Status} of=${change} tone=${change === "create" ? "good" : change === "delete" ? "bad" : "busy"} />
      <span class="grow">${name} <span class="faint">${kindName(kind)}${fields.length > 0 && `: ${fields.join(", ")}`}</span></span>${image && html`<code>${image}</code>`}
    </li>`)}
  </ul>
  ${!listChanged(changes).length && html`<p class="faint">No changes.</p>`}
<//>`;

/** Whether the message of an entry only names its running step. @param {any} entry */
const isToldBySteps = (entry) => entry.steps?.length > 0 && entry.status === "building" && !entry.delay;

/** @param {{stack: any, entry: any}} props */
const Outcome = ({ stack, entry }) => html`
  <${DeploySteps} steps=${entry.steps} />
  ${stack.cause?.entry === entry.id ? html`<${Cause} stack=${stack} cause=${stack.cause} />` : !isToldBySteps(entry) && entry.message && html`<p class="summary">${sentence(entry.message.split("\n")[0])}</p>`}
  ${entry.warnings.map((/** @type {string} */ text) => html`<${Advice} key=${text} stack=${stack.name} text=${text} />`)}`;

/** @param {{stack: any, id: string}} props */
export function HistoryEntry({ stack, id }) {
  const path = `/stacks/${part(stack.name)}/history/${part(id)}`;
  const { data: entry, error } = useLive(path, { every: 3 });
  const { data: deploy } = useDeploy(stack.name, entry?.deploy);
  if (!entry) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const name = `${entry.kind[0].toUpperCase()}${entry.kind.slice(1)}${entry.number ? ` #${entry.number}` : ""}`;
  const title = html`${name} <span class="faint">${entry.author && `by ${entry.author}, `}<${Ago} at=${entry.created_at} />, ${entry.title}</span>`;
  return html`<${Panel} title=${title} kind="rollout" actions=${html`<${Actions} stack=${stack} entry=${entry} />`}>
      <${Problem} error=${error} />
      ${deploy ? html`<${DeployHeadline} deploy=${deploy} />` : html`<div class="progress" role="status"><${Result} entry=${entry} /></div>`}
      ${deploy ? html`<${DeployResult} stack=${stack} deploy=${deploy} />` : html`<${Outcome} stack=${stack} entry=${entry} />`}
    <//>
    ${deploy && html`<${Changes} title="Changes" changes=${deploy.changes} />`}
    ${deploy && listChanged(deploy.rollback_changes).length > 0 && html`<${Changes} title="Rolled back" changes=${deploy.rollback_changes} />`}
    ${may("GET /apps/{app_name}/logs", stack.name) && html`<${StepLog} path=${`${path}/log`} step="" command=${["stack", "logs", stack.name, "--entry", entry.id, "--follow"]} />`}`;
}

/** The build or restore that the stack's status is about. @param {{stack: any, id: string, children?: any}} props */
export function LastEntry({ stack, id, children }) {
  const { data: entry, error } = useLive(`/stacks/${part(stack.name)}/history/${part(id)}`, { every: 3 });
  if (!entry) return html`<${Problem} error=${error} />`;
  const title = html`<span role="status"><${Status} of=${`${entry.kind[0].toUpperCase()}${entry.kind.slice(1)} ${entry.status === "building" ? "in progress" : entry.status}`} tone=${TONES[entry.status] ?? "busy"} /></span>
    <span class="faint">${entry.number && `#${entry.number}, `}<${Ago} at=${entry.created_at} />, ${entry.title}</span>`;
  const log = html`<${Actions} stack=${stack} entry=${entry} /><a class="more" href=${to("stacks", stack.name, `deploys/${entry.id}`)}>${may("GET /apps/{app_name}/logs", stack.name) ? "View the log" : "Details"}</a>`;
  return html`<${Panel} title=${title} kind=${entry.status === "failed" ? "rollout failed" : "rollout"} actions=${log}><${Outcome} stack=${stack} entry=${entry} /><${BuildLog} stack=${stack.name} entry=${entry} />${children}<//>`;
}
