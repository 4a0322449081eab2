// The root cause of a failed build or deploy, as the cluster names it, with a button for the next step.

import { part } from "../../core/api.js";
import { html } from "../../core/html.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { sentence } from "../../parts/advice.js";
import { AppLinks } from "../../parts/apps.js";
import { EDIT_SETTINGS } from "../../parts/stack-settings.js";
import { prose } from "../../parts/state.js";
import { AddDatabase, listDatabases } from "./add-database.js";

const NAMED = 6;

/** Links to some services, and the number of the others. @param {{label: string, names: string[], stack: any}} props */
export function ServiceNames({ label, names, stack }) {
  if (!names.length) return null;
  const shown = names.slice(0, NAMED);
  // A rollback removes the services that the deploy had added.
  const exist = shown.every((name) => hasService(stack, name));
  return html`<span>${label}: ${exist ? html`<${AppLinks} names=${shown} namespace=${stack.name} />` : shown.join(", ")}${names.length > NAMED && ` and ${names.length - NAMED} more`}. </span>`;
}

/** @param {any} stack @param {string | null} name */
const hasService = (stack, name) => stack.services.some((/** @type {any} */ one) => one.name === name);

/** Deploy and Roll back are in the page's header. @param {{stack: any, cause: any}} props */
function NextStepButton({ stack, cause: { service, entry, next_step: step } }) {
  const { name } = stack;
  const link = (/** @type {string} */ needs, /** @type {string} */ label, /** @type {string} */ href) => may(needs, name) && html`<a class="button" href=${href}>${label}</a>`;
  const exists = hasService(stack, service);
  switch (step.kind) {
    case "add_database":
      return html`<${AddDatabase} stack=${stack} engine=${step.engine} databases=${listDatabases(stack)} />`;
    case "edit_variables":
      return link(EDIT_SETTINGS, "Edit variables", to("stacks", name, "variables"));
    case "edit_service":
      // A rollback has restored the service, so the fault is in the files that were submitted.
      return exists && stack.last_deploy?.status === "failed"
        ? link(EDIT_SETTINGS, `Edit ${service}`, `deploy?app=${part(service)}&namespace=${part(name)}`)
        : link(EDIT_SETTINGS, "Open Settings", to("stacks", name, "settings"));
    case "edit_source":
      return link(EDIT_SETTINGS, "Open Settings", to("stacks", name, "settings"));
    case "registry_login":
      return link("GET /security/secrets", "Add registry credentials", "secrets");
    case "view_nodes":
      return link("GET /nodes", "View nodes", "nodes");
    case "view_logs":
      return link("GET /apps/{app_name}/logs", "View logs", exists ? to("apps", service, "logs", name) : to("stacks", name, `deploys/${entry}`));
    default:
      return null;
  }
}

/** @param {{stack: any, cause: any}} props */
export function Cause({ stack, cause }) {
  const isCurrent = stack.cause?.entry === cause.entry;
  return html`<div class="cause">
    <p><b>${sentence(cause.message)}</b></p>
    ${cause.logs && html`<pre tabindex="0" class="last"><span>${cause.logs.trimEnd()}</span></pre>`}
    ${cause.details && html`<p>${sentence(cause.details)}</p>`}
    <p>
      ${cause.outcome && `${cause.outcome} `}
      <${ServiceNames} label="Blocked" names=${cause.blocked} stack=${stack} /><${ServiceNames} label="Also failed" names=${cause.also_failed} stack=${stack} />
    </p>
    ${isCurrent && cause.next_step && html`<div class="advice"><p class="next"><b>Next step:</b> ${prose(cause.next_step.summary)}</p><${NextStepButton} stack=${stack} cause=${cause} /></div>`}
  </div>`;
}
