// "Delete" for an app or a job. One that a setting has added is removed from its stack's settings.

import { html } from "../core/html.js";
import { useResponse } from "../core/live.js";
import { goAfter, place, to } from "../core/router.js";
import { may } from "../core/session.js";
import { Action } from "./dialog.js";
import { StackNote, findStack } from "./stack-note.js";
import { READ_SETTINGS, findSettings } from "./stack-settings.js";
import { Loading, Problem } from "./state.js";
import { apply, deletion } from "./workloads.js";

/** @param {import("./workloads.js").Kind} kind @param {any} spec */
async function planDeletion(kind, spec) {
  const stack = findStack(spec);
  return deletion(kind, spec, stack && may(READ_SETTINGS, stack) ? await findSettings(stack) : null);
}

/** Other props are those of `Action`. @param {{of: import("./workloads.js").Kind, spec: any}} props */
export function DeleteWorkload({ of, spec, ...action }) {
  const run = () => goAfter(planDeletion(of, spec).then(apply), place.value.path[0] === "stacks" ? to("stacks", spec.namespace) : of);
  return html`<${Action} label="Delete" kind="danger" title=${`Delete ${of === "jobs" ? "job " : ""}${spec.name}?`} run=${run} done=${`${spec.name} deleted`} ...${action}>
    ${findStack(spec) && html`<${Effect} of=${of} spec=${spec} />`}
  <//>`;
}

/** @param {{of: import("./workloads.js").Kind, spec: any}} props */
function Effect({ of, spec }) {
  const { data: change, error } = useResponse(() => planDeletion(of, spec), [spec.name]);
  if (!change) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  return change.setting ? html`<p class="faint">It is also removed from the settings of stack ${change.stack}.</p>` : html`<${StackNote} of=${spec} effect="creates it again" />`;
}
