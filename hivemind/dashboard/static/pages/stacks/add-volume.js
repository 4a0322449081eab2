// Mounts a volume in a service of a stack, as a setting that every deploy keeps.

import { patch } from "../../core/api.js";
import { html } from "../../core/html.js";
import { Action } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { EDIT_SETTINGS, forService, settingsPath } from "../../parts/stack-settings.js";

/** @param {{stack: any, volumes: any[]}} props `volumes`: those that the stack has */
export function AddVolume({ stack, volumes }) {
  const { values, field, reset } = useFields({ service: "", path: "", name: "" });
  if (!stack.services.length) return null;
  const main = stack.services.find((/** @type {any} */ one) => one.domains.length) ?? stack.services.find((/** @type {any} */ one) => one.name === "web") ?? stack.services[0];
  const { service } = values;
  const path = values.path.trim();
  // Only a name that the user enters mounts an existing volume.
  const folder = path.toLowerCase().match(/[a-z0-9]+/g)?.at(-1) ?? "data";
  const names = [folder, `${service}-${folder}`, ...volumes.map((_, at) => `${service}-${folder}-${at + 2}`)];
  const suggested = names.find((one) => !volumes.some((volume) => volume.name === one));
  const name = values.name.trim() || suggested;
  return html`<${Action} needs=${EDIT_SETTINGS} namespace=${stack.name} label="Add a volume" confirm="Add" done=${`Adding ${name}`} opened=${() => reset({ service: main.name, path: "", name: "" })}
    about="Files in a volume outlast deploys and restarts. The service restarts with it, and its files at this path are copied into a new volume if it has one replica. Other files outside volumes are lost."
    command=${["set", service, "-n", stack.name, "-v", `${name}:${path || "PATH"}`]}
    run=${() => patch(settingsPath(stack.name), forService(service, { patch: { volumes: [{ name, mount_path: path }] } }))}>
    ${field("service", "Service", { type: "choice", options: stack.services.map((/** @type {any} */ one) => [one.name, one.name]) })}
    ${field("path", "Directory", { required: true, hint: "In the container, such as /app/uploads.", more: { pattern: "/.+", autofocus: true } })}
    ${field("name", "Name", { hint: "The name of an existing volume mounts its data.", more: { placeholder: suggested } })}
  <//>`;
}
