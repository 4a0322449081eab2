// The steps that the cluster recommends for a stack, each with the button for its action.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { to, toEditor } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Command } from "../../parts/command.js";
import { Action } from "../../parts/dialog.js";
import { EDIT_SETTINGS } from "../../parts/stack-settings.js";
import { Recover } from "../backups/recover.js";
import { RollBackData } from "../backups/restores.js";
import { AddDatabase, listDatabases } from "./add-database.js";
import { Deploy, Start } from "./controls.js";
import { RollBack } from "./roll-back.js";
import { SetVariables } from "./set-variables.js";

/** @param {any} stack @param {string | null} name */
export const hasService = (stack, name) => stack.services.some((/** @type {any} */ one) => one.name === name);

/** The button for `start SERVICE… -n STACK`, `stack start` or `stack restart`. @param {{name: string, command: string[]}} props */
function StartButton({ name, command }) {
  if (command[1] === "start" && command[0] === "stack") return html`<${Start} name=${name} label="Start the services" />`;
  if (command[0] === "stack") {
    return html`<${Action} needs="POST /restart" namespace=${name} label="Restart the stack" confirm="Restart" title=${`Restart ${name}?`} command=${command} done=${`Restarting ${name}`}
      about="The containers of all its services are replaced, and stopped services start." run=${() => post(`/stacks/${part(name)}/restart`)} />`;
  }
  const services = command.slice(1, -2);
  const run = () => Promise.all(services.map((one) => post(`/apps/${part(one)}/start?namespace=${part(name)}`)));
  return html`<${Action} needs="POST /apps/{app_name}/start" namespace=${name} label="Resume" done=${`Starting ${services.join(", ")}`} run=${run} />`;
}

/** @param {{stack: any, step: any, isFirst: boolean}} props */
function StepButton({ stack, step: { action, command, template, service }, isFirst }) {
  const { name } = stack;
  const link = (/** @type {string} */ needs, /** @type {string} */ label, /** @type {string} */ href) => may(needs, name) && html`<a class="button" href=${href}>${label}</a>`;
  const exists = hasService(stack, service);
  const kind = isFirst ? "primary" : "";
  switch (action) {
    case "deploy":
      return html`<${Deploy} stack=${stack} label=${stack.source ? "Deploy now" : "Open the editor"} kind=${kind} />`;
    case "start":
      return html`<${StartButton} name=${name} command=${command} />`;
    case "roll_back":
      return html`<${RollBack} stack=${name} deploy=${Number(command.at(-1))} label=${`Return to deploy ${command.at(-1)}`} />`;
    case "roll_back_with_data":
      return html`<${RollBackData} stack=${name} />`;
    case "view_alerts":
      return link("GET /alerts", "View alerts", "alerts");
    case "add_database":
      return html`<${AddDatabase} stack=${stack} engine=${command[2]} databases=${listDatabases(stack)} />`;
    case "edit_variables":
      if (template?.[0] === "env") return html`<${SetVariables} stack=${name} service=${service} template=${template} kind=${kind} />`;
      return link(EDIT_SETTINGS, "Edit variables", to("stacks", name, "variables"));
    case "edit_domains":
      return link("GET /domains", "Edit domains", to("stacks", name, "domains"));
    case "edit_service":
      // A rollback has restored the service, so the fault is in the files that were submitted.
      return exists && stack.last_deploy?.status === "failed"
        ? link(EDIT_SETTINGS, `Edit ${service}`, toEditor(service, name))
        : link(EDIT_SETTINGS, "Open Settings", to("stacks", name, "settings"));
    case "edit_source":
      return link(EDIT_SETTINGS, "Open Settings", to("stacks", name, "settings"));
    case "restore":
    case "choose_data":
      return link("GET /apps/{app_name}", "Open Data", to("stacks", name, "data"));
    case "recover":
      return html`<${Recover} stack=${name} />`;
    case "reset_volume":
      return link("GET /volumes/{volume_name}", "Open Data", to("stacks", name, "data"));
    case "registry_login":
      return link("GET /security/secrets", "Add registry credentials", "secrets");
    case "view_nodes":
      return link("GET /nodes", "View nodes", "nodes");
    case "view_logs":
      return link("GET /apps/{app_name}/logs", "View logs", exists ? to("apps", service, "logs", name) : to("stacks", name, stack.cause ? `deploys/${stack.cause.entry}` : "logs"));
    default:
      return null;
  }
}

/** @param {{stack: any}} props */
export function NextSteps({ stack }) {
  const steps = stack.next_steps ?? [];
  const commands = steps.flatMap((/** @type {any} */ step) => (step.command ?? step.template ? [step.command ?? step.template] : []));
  const isRepeated = (/** @type {number} */ at) => steps.slice(0, at).some((/** @type {any} */ one) => one.action === steps[at].action);
  if (!steps.length) return null;
  return html`<div class="next-steps">
    <h3>${steps.length > 1 ? "Next steps" : "Next step"}</h3>
    <ol aria-label="Next steps" class=${steps.length > 1 ? "" : "single"}>
      ${steps.map(
        (/** @type {any} */ step, /** @type {number} */ at) => html`<li key=${step.text}><div class="advice">
          <p>${step.text}${step.loses && html` <b>This loses ${step.loses}.</b>`}</p>
          ${!isRepeated(at) && html`<${StepButton} stack=${stack} step=${step} isFirst=${at === 0} />`}
        </div></li>`,
      )}
    </ol>
    ${commands.length > 0 && html`<details class="more-fields"><summary>On the command line</summary>${commands.map((/** @type {string[]} */ words, /** @type {number} */ at) => html`<${Command} key=${at} words=${words} />`)}</details>`}
  </div>`;
}
