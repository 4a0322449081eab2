// The root cause of a failed build or deploy, as the cluster names it, with the next steps.

import { html } from "../../core/html.js";
import { sentence } from "../../parts/advice.js";
import { AppLinks } from "../../parts/apps.js";
import { prose } from "../../parts/state.js";
import { hasService, NextSteps } from "./next-steps.js";

const NAMED = 6;

/** Links to some services, and the number of the others. @param {{label: string, names: string[], stack: any}} props */
export function ServiceNames({ label, names, stack }) {
  if (!names.length) return null;
  const shown = names.slice(0, NAMED);
  // A rollback removes the services that the deploy had added.
  const exist = shown.every((name) => hasService(stack, name));
  return html`<span>${label}: ${exist ? html`<${AppLinks} names=${shown} namespace=${stack.name} />` : shown.join(", ")}${names.length > NAMED && ` and ${names.length - NAMED} more`}. </span>`;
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
      <${ServiceNames} label="Not deployed" names=${cause.blocked} stack=${stack} /><${ServiceNames} label="Also failed" names=${cause.also_failed} stack=${stack} />
    </p>
    ${isCurrent && !stack.next_steps?.length && cause.next_step && html`<p class="next"><b>Next step:</b> ${prose(cause.next_step.summary)}</p>`}
    ${isCurrent && html`<${NextSteps} stack=${stack} />`}
  </div>`;
}
