// The steps that the cluster recommends for a stack, each with a button if the dashboard has its action.

import { html } from "../../core/html.js";
import { to, toEditor } from "../../core/router.js";
import { may } from "../../core/session.js";
import { Command } from "../../parts/command.js";
import { EDIT_SETTINGS } from "../../parts/stack-settings.js";
import { Recover } from "../backups/recover.js";
import { AddDatabase, listDatabases } from "./add-database.js";

/** @param {any} stack @param {string | null} name */
export const hasService = (stack, name) => stack.services.some((/** @type {any} */ one) => one.name === name);

/** Deploy, Start and Roll back are in the page's header. @param {{stack: any, step: any}} props */
function StepButton({ stack, step: { action, command, service } }) {
  const { name } = stack;
  const link = (/** @type {string} */ needs, /** @type {string} */ label, /** @type {string} */ href) => may(needs, name) && html`<a class="button" href=${href}>${label}</a>`;
  const exists = hasService(stack, service);
  switch (action) {
    case "add_database":
      return html`<${AddDatabase} stack=${stack} engine=${command[2]} databases=${listDatabases(stack)} />`;
    case "edit_variables":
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
    <ol aria-label="Next steps">
      ${steps.map(
        (/** @type {any} */ step, /** @type {number} */ at) => html`<li key=${step.text}><div class="advice">
          <p>${step.text}${step.loses && html` <b>This loses ${step.loses}.</b>`}</p>
          ${!isRepeated(at) && html`<${StepButton} stack=${stack} step=${step} />`}
        </div></li>`,
      )}
    </ol>
    ${commands.length > 0 && html`<details class="more-fields"><summary>On the command line</summary>${commands.map((/** @type {string[]} */ words, /** @type {number} */ at) => html`<${Command} key=${at} words=${words} />`)}</details>`}
  </div>`;
}
