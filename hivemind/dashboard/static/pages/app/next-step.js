// What to do about an app that fails, or whose update has failed.

import { html } from "../../core/html.js";
import { to, toEditor } from "../../core/router.js";
import { may } from "../../core/session.js";
import { findStack } from "../../parts/stack-note.js";

/** The correction of the app's settings, by the reason for its failure. The first match counts. @type {[RegExp, string][]} */
const CORRECTIONS = [
  [/no access to|pull access denied/i, "Check the image's name. For a private image, add the registry's credentials under Secrets."],
  [/image .*not found|manifest unknown|no such image/i, "Correct the image's name or tag."],
  [/cannot pull/, "Check the image's name, and that the nodes can reach its registry."],
  [/no node fits/, "Add a node that fits, or lower the service's requirements."],
  [/out of memory|\bOOM/i, "Raise the memory limit."],
  [/nothing listens/i, "Use the port that the program listens on."],
  [/executable file not found|exited with code 12[67]\b/i, "Correct the command or the entrypoint."],
  [/health check/, "Compare the health check with the program's response, and check the logs."],
  [/exited with code/, "Check the logs for a wrong variable, config file or command."],
];

/**
 * Nothing if the reason has a next step of its own and no page helps with it.
 * @param {{app: {name: string, namespace: string}, stack?: string, reason: string, output: string}} props `output`: the last log lines
 */
export function NextStep({ app, stack = findStack(app), reason, output }) {
  const step = suggestStep(app, stack, reason, output);
  return step && html`<p class="next"><b>Next step:</b> ${step}</p>`;
}

/** The next step after a failed rollout. @param {{app: any, stack?: string, message: string, replicas: any[]}} props `replicas`: those that failed */
export const StepAfterRollout = ({ app, stack, message, replicas }) =>
  html`<${NextStep} app=${app} stack=${stack} reason=${[message, ...replicas.map((one) => one.message)].join("\n")} output=${replicas.map((one) => one.logs).join("\n")} />`;

/** @param {{name: string, namespace: string}} app @param {string} stack "" for none @param {string} reason @param {string} output */
function suggestStep({ name, namespace }, stack, reason, output) {
  const link = (/** @type {string} */ href, /** @type {string} */ text) => html`<a href=${href}>${text}</a>`;

  const [, volume, node, state] = reason.match(/the data of volume (\S+) is on node (\S+), which is (down|drained)/) ?? [];
  if (volume) {
    const [home, data] = [link(to("nodes", node), node), link(to("volumes", volume, "", namespace), volume)];
    return state === "down" ? html`Start the node ${home}. If it is permanently gone, restore a backup of the volume ${data}.` : html`Activate the node ${home}, or move the volume ${data}.`;
  }
  if (reason.includes("`hivemind ")) return null;
  if (/no space left on device|disk quota exceeded/i.test(`${reason}\n${output}`)) {
    return html`A volume or a disk is full. Check the size limits under ${link("volumes", "Volumes")} and the disks under ${link("nodes", "Nodes")}, and make room.`;
  }

  const [, dependency] = reason.match(/(\S+), which it depends on, has failed/) ?? [];
  const correction = dependency
    ? html`Find the cause in the ${link(to("apps", dependency, "logs", namespace), `logs of ${dependency}`)}.`
    : (CORRECTIONS.find(([pattern]) => pattern.test(reason))?.[1] ?? "Find the cause in the logs.");
  const editor = stack
    ? may("POST /deploy", namespace) && html`Then change the stack's ${link(to("stacks", stack, "variables"), "variables")} or ${link(to("stacks", stack, "settings"), "files")}.`
    : may("PUT /apps/{app_name}", namespace) && html`${link(toEditor(name, namespace), "Edit the service")} and deploy again.`;
  return html`${correction} ${editor}`;
}
