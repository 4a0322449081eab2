// Saves changes to a stack's services as settings, which every deploy keeps.

import { ApiError, get, part, patch } from "../core/api.js";
import { differences } from "../core/differences.js";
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

/**
 * Changes the settings of one service. Until all nodes are upgraded, `otherwise` changes the app directly.
 * @param {string} stack @param {string} service @param {any} change @param {() => Promise<any>} otherwise
 */
export async function saveService(stack, service, change, otherwise) {
  try {
    return await patch(settingsPath(stack), { services: { [service]: change } });
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 409 && /needs feature level|is a preview/.test(error.message))) throw error;
  }
  const answer = await otherwise();
  return { warnings: [...(answer?.warnings ?? []), `This is not saved as a setting, so the next deploy of ${stack} may undo it.`] };
}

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

/** @param {any} one @param {any} other */
const isSame = (one, other) => !differences({ value: one ?? null }, { value: other ?? null }).length;

/**
 * Splits the edit of a stack's service into a change of its settings, and the fields that settings cannot hold.
 * @param {any} before @param {any} after the specs
 * @param {any} settings those of the stack
 * @returns {{change: any, manual: string[]}}
 */
export function splitEdit(before, after, settings) {
  const own = settings.services.find((/** @type {any} */ one) => one.name === before.name);
  const isSaved = (/** @type {any} */ one) => one.service === before.name && one.source === "setting";
  const variables = new Set(settings.variables.filter(isSaved).map((/** @type {any} */ one) => one.name));
  const routes = new Set(settings.routes.filter(isSaved).map((/** @type {any} */ one) => routeName(one.route)));
  const change = /** @type {any} */ ({});
  const manual = new Set(/** @type {string[]} */ ([]));
  const spec = own?.spec && structuredClone(own.spec);
  const keysOf = (/** @type {any} */ old, /** @type {any} */ now) => Object.keys({ ...old, ...now }).filter((key) => !isSame(old?.[key], now?.[key]));
  // A setting overrides a value in the files, but cannot remove one.
  for (const [field, name, isSet] of /** @type {[string, string, (key: string) => boolean][]} */ ([
    ["env", "variables", (key) => variables.has(key) && spec?.env?.[key] === undefined],
    ["resources", "resources", (key) => own?.resources[key] !== undefined],
  ])) {
    for (const key of keysOf(before[field], after[field])) {
      const value = after[field]?.[key] ?? null;
      if (value !== null || isSet(key)) change[name] = { ...change[name], [key]: value };
      else if (spec) delete spec[field]?.[key];
      else manual.add(field);
    }
  }
  const [old, now] = [before, after].map((one) => Object.fromEntries((one.routes ?? []).map((/** @type {any} */ route) => [routeName(route), route])));
  for (const key of keysOf(old, now)) {
    if (now[key]) change.routes = [...(change.routes ?? []), now[key]];
    else if (routes.has(key)) change.remove_routes = [...(change.remove_routes ?? []), key];
    else manual.add("routes");
  }
  const routed = new Set((change.routes ?? []).map((/** @type {any} */ route) => route.port));
  const isImplied = (/** @type {any} */ port) => routed.has(port.container_port) && isSame(port, { container_port: port.container_port });
  const listPorts = (/** @type {any} */ one) => (one.ports ?? []).filter((/** @type {any} */ port) => !isImplied(port));
  for (const field of keysOf(before, after).filter((one) => !["env", "resources", "routes"].includes(one))) {
    if (field === "ports" && isSame(listPorts(before), listPorts(after))) continue;
    if (field === "replicas" && !after.autoscale && after.mode !== "global") change.replicas = after.replicas ?? 1;
    else if (spec) spec[field] = field === "secrets" ? after.secrets?.filter((/** @type {any} */ one) => !variables.has(one.env)) : after[field];
    else if (!field.startsWith("image_") || field === "image_updates") manual.add(field);
  }
  if (spec && !isSame(spec, own.spec)) change.spec = spec;
  return { change, manual: [...manual] };
}
