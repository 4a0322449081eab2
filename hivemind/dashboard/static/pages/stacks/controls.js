// The actions on a whole stack: Deploy and Roll back in its header, Stop and Restart in its settings.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Action } from "../../parts/dialog.js";
import { Panel } from "../../parts/page.js";
import { Revert, RollBack } from "./roll-back.js";

/** @param {any} stack */
const isStopped = (stack) => stack.status === "scaled_down" || (stack.status === "partly_stopped" && !stack.paused?.length);

/** @param {{name: string, label?: string}} props */
export const Start = ({ name, label = "Start" }) => html`<${Action} needs="POST /apps/{app_name}/start" namespace=${name} label=${label} done=${`Starting ${name}`} run=${() => post(`/stacks/${part(name)}/start`)} />`;

/** Deploys the latest commit. A stack without a repository is deployed from its editor. @param {{stack: any, label?: string, kind?: string}} props */
export function Deploy({ stack: { name, source }, label = "Deploy", kind = "primary" }) {
  if (!source) return may("POST /deploy", name) && html`<a class=${`button ${kind}`} href=${to("stacks", name, "settings")} title="Edit the compose file and deploy it">${label}</a>`;
  return html`<${Action} needs="POST /cicd/pipelines/{id}/trigger" namespace=${name} label=${label} confirm="Deploy" kind=${kind} title=${`Deploy ${name}?`} command=${["pipeline", "trigger", `${name}/${name}`, "--follow"]}
    done=${`Deploying ${name}`} about="The latest commit is deployed, which undoes manual changes and any rollback, and resumes paused services." run=${() => post(`/cicd/pipelines/${part(name)}/trigger?namespace=${part(name)}`)} />`;
}

/** @param {{stack: any, showsEditor: boolean}} props `showsEditor`: whether the page has the compose editor, with its own Deploy button */
export function HeaderActions({ stack, showsEditor }) {
  const { name, last_deploy: last } = stack;
  const isFirst = !(last?.number > 1);
  return html`
    ${isStopped(stack) && html`<${Start} name=${name} />`}
    ${!showsEditor && html`<${Deploy} stack=${stack} />`}
    ${isFirst && stack.can_revert && !stack.source
      ? html`<${Revert} stack=${name} />`
      : html`<${RollBack} stack=${name} disabled=${isFirst || ["queued", "applying", "finishing", "rolling_back"].includes(last.status)} />`}
  `;
}

/** @param {{stack: any}} props */
export function StopAndRestart({ stack }) {
  const { name, services, jobs = [] } = stack;
  if (stack.status === "scaled_down" || !(services.length + jobs.length) || !may("POST /apps/{app_name}/stop", name)) return null;
  const actions = html`
    ${!isStopped(stack) && (stack.paused?.length > 0 || services.some((/** @type {any} */ one) => ["scaled_down", "failed"].includes(one.status))) && html`<${Start} name=${name} />`}
    <${Action} needs="POST /apps/{app_name}/stop" namespace=${name} label="Stop" title=${`Stop ${name}?`} command=${["stack", "stop", name]} done=${`Stopping ${name}`}
      about="All its services stop until you start or deploy it again. Settings and volumes are kept." run=${() => post(`/stacks/${part(name)}/stop`)} />
    <${Action} needs="POST /restart" namespace=${name} label="Restart" title=${`Restart ${name}?`} command=${["stack", "restart", name]} done=${`Restarting ${name}`}
      about="The containers of all its services are replaced, and stopped services start." run=${() => post(`/stacks/${part(name)}/restart`)} />`;
  return html`<${Panel} title="Stop or restart" actions=${actions}><p class="faint">Both apply to all services, and keep the settings and volumes.</p><//>`;
}
