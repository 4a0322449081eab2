// The retained deploys of a stack: who made them, when, what they changed, and their results.

import { part, post } from "../../core/api.js";
import { words } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { actions, since } from "../../parts/columns.js";
import { Action } from "../../parts/dialog.js";
import { Panel } from "../../parts/page.js";
import { Ago, Loading, Problem, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";
import { CancelDeploy, DeployResult, useDeploy } from "./deploy-result.js";
import { shortHash } from "./source.js";

const NAMED = 6;

/** @param {any} source */
function describeSource({ kind, commit, template, rollback_to: target }) {
  if (kind === "rollback") return target ? `rollback to #${target}` : "rollback";
  return commit ? `commit ${shortHash(commit)}` : kind === "template" && template ? `template ${template}` : kind;
}

/** @param {any[]} changes */
const listChanged = (changes) => changes.filter((one) => one.change !== "none");

/** @param {any[]} changes */
function summarize(changes) {
  const texts = listChanged(changes).map(({ kind, name, change }) => `${change} ${kind === "app" ? "" : `${words(kind)} `}${name}`);
  return [...texts.slice(0, NAMED), ...(texts.length > NAMED ? [`${texts.length - NAMED} more`] : [])].join(", ") || "no changes";
}

/** A stack from git returns to a commit, so that it stays in step with its repository. @param {{stack: any, deploy: any}} props */
function RollBack({ stack: { name, source, last_deploy: newest }, deploy }) {
  const isRunning = deploy.number === newest?.number;
  if (isRunning || !["succeeded", "superseded"].includes(deploy.status) || (source && !deploy.source.commit)) return null;
  const commit = source && deploy.source.commit;
  const send = () => (commit ? post(`/stacks/${part(name)}/rollback`, { commit }) : post(`/stacks/${part(name)}/deploys/${deploy.number}/redeploy`));
  return html`<${Action} needs=${commit ? "POST /cicd/pipelines/{id}/trigger" : "PUT /apps/{app_name}"} namespace=${name} label="Roll back to this deploy" confirm="Roll back"
    title=${`Roll ${name} back to deploy #${deploy.number}?`} command=${["stack", "rollback", name, ...(commit ? [shortHash(commit)] : ["--to", String(deploy.number)])]}
    about=${`Its version is deployed again${commit ? ", and stays until the next push" : ""}. Data in volumes, and what migrations have changed, are not rolled back.`}
    run=${() => goAfter(send(), to("stacks", name))} />`;
}

/** @param {{stack: any, deploy: any}} props */
const Actions = ({ stack, deploy }) => html`<${CancelDeploy} stack=${stack.name} deploy=${deploy} /><${RollBack} stack=${stack} deploy=${deploy} />`;

/** @param {{stack: any}} props */
export function History({ stack }) {
  const { rows, error } = useRows(`/stacks/${part(stack.name)}/deploys`);
  /** @type {import("../../parts/table.js").Column[]} */
  const columns = [
    { title: "Deploy", value: (one) => one.number, show: (one) => `#${one.number}` },
    { title: "Result", value: (one) => one.status, show: (one) => html`<${Status} of=${one.status} tone=${one.status === "superseded" ? "quiet" : undefined} why=${one.current ? "current" : ""} />` },
    { title: "By", value: (one) => one.author },
    since("Started", "created_at"),
    { title: "Source", wide: true, value: (one) => describeSource(one.source) },
    { title: "Changes", wraps: true, value: (one) => summarize(one.changes) },
    actions((one) => html`<${Actions} stack=${stack} deploy=${one} />`),
  ];
  return html`<${Panel} title="History">
    <${Table} plain label="history" rows=${rows} error=${error} columns=${columns} id=${(/** @type {any} */ one) => String(one.number)}
      href=${(/** @type {any} */ one) => to("stacks", stack.name, `history/${one.number}`)} empty=${html`<p class="nothing">No deploys are recorded yet. The next one will be.</p>`} />
  <//>`;
}

/** @param {{title: string, changes: any[]}} props */
const Changes = ({ title, changes }) => html`<${Panel} title=${title} kind="plan">
  <ul class="rows">
    ${listChanged(changes).map(({ kind, name, change, image, fields }) => html`<li key=${`${kind}/${name}`}>
      <${Status} of=${change} tone=${change === "create" ? "good" : change === "delete" ? "bad" : "busy"} />
      <span class="grow">${name} <span class="faint">${words(kind)}${fields.length > 0 && `: ${fields.join(", ")}`}</span></span>${image && html`<code>${image}</code>`}
    </li>`)}
  </ul>
  ${!listChanged(changes).length && html`<p class="faint">No changes.</p>`}
<//>`;

/** @param {{stack: any, number: number}} props */
export function PastDeploy({ stack, number }) {
  const { data: deploy, error } = useDeploy(stack.name, number);
  if (!deploy) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const title = html`Deploy #${number} <span class="faint">by ${deploy.author}, <${Ago} at=${deploy.created_at} />, from ${describeSource(deploy.source)}</span>`;
  return html`<${Panel} title=${title} kind="rollout" actions=${html`<${Actions} stack=${stack} deploy=${deploy} />`}>
      <${Problem} error=${error} />
      <${DeployResult} stack=${stack} deploy=${deploy} />
    <//>
    <${Changes} title="Changes" changes=${deploy.changes} />
    ${listChanged(deploy.rollback_changes).length > 0 && html`<${Changes} title="Rolled back" changes=${deploy.rollback_changes} />`}`;
}
