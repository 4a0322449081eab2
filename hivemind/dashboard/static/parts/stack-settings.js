// Saves changes to a stack's services as settings, which every deploy keeps.

import { ApiError, get, part, patch } from "../core/api.js";
import { html } from "../core/html.js";
import { Action } from "./dialog.js";

/** The operations whose permissions reading and changing the settings need. */
export const READ_SETTINGS = "POST /deploy";
export const EDIT_SETTINGS = "PUT /apps/{app_name}";
/** @type {Record<string, string>} */
const SOURCES = {
  setting: "set here",
  files: "from the files",
  template: "from the template",
  secret: "from a secret",
  database: "from a database",
  extends: "from the service that it extends",
  manual: "manual change, until the next deploy",
};

/** @param {string} stack */
export const settingsPath = (stack) => `/stacks/${part(stack)}/settings`;

/** Where a variable or a route comes from. @param {any} row */
export const describeSource = (row) => [SOURCES[row.source], row.overrides && "overrides the files"].filter(Boolean).join(", ");

/** A change of one service's settings; of the stack's without a service. @param {string | null} service @param {any} change */
export const forService = (service, change) => (service ? { services: { [service]: change } } : change);

/** Other props are those of `Action`. @param {{stack: string, what: string, change: any}} props */
export const RemoveSetting = ({ stack, what, change, ...action }) =>
  html`<${Action} needs=${EDIT_SETTINGS} namespace=${stack} label="Remove" kind="danger" title=${`Remove ${what}?`} done=${`Removing ${what}`} run=${() => patch(settingsPath(stack), change)} ...${action} />`;

/** The settings of a stack; null if there is no such stack. @param {string} name */
export async function findSettings(name) {
  try {
    return await get(settingsPath(name));
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  }
}

/** A route as `remove_routes` takes it. @param {any} route */
export const routeName = (route) => `${route.domain}${route.path ?? "/"}`;

/** The flags of jobs that `hivemind set` lacks, with their fields. @type {Record<string, string>} */
const JOB_FIELDS = { "--time-zone": "time_zone", "--concurrency-policy": "concurrency_policy", "--timeout": "timeout" };

/** The `hivemind set` command with the effect of a form's flags. @param {string} stack @param {string} service @param {string[]} flags */
export function setCommand(stack, service, flags) {
  const words = ["set", service, "-n", stack];
  for (let at = 0; at < flags.length; at += 2) {
    const [flag, value] = flags.slice(at);
    if (flag === "--") return [...words, ...flags.slice(at)];
    // It reads no file.
    words.push(...(flag === "--file" ? ["--field", "FIELD=VALUE"] : flag in JOB_FIELDS ? ["--field", `${JOB_FIELDS[flag]}=${value}`] : [flag, value]));
  }
  return words;
}
