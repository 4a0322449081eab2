// All requests that change the spec of an app or a job. In a stack they save a setting, which every deploy keeps.

import { ApiError, del, part, patch, post } from "../core/api.js";
import { differences } from "../core/differences.js";
import { may } from "../core/session.js";
import { replace } from "./spec.js";
import { findStack } from "./stack-note.js";
import { EDIT_SETTINGS, READ_SETTINGS, findSettings, forService, routeName, settingsPath } from "./stack-settings.js";

/**
 * @typedef {object} Change
 * @property {string} stack "" if the app or job is in none
 * @property {string} name
 * @property {any} setting its entry in `services` of the settings request; null if it is no setting
 * @property {() => Promise<any>} direct changes the app or job itself
 */

/** @typedef {"apps" | "jobs"} Kind */

/** @param {Kind} kind @param {any} spec */
const pathOf = (kind, { name, namespace }) => `/${kind}/${part(name)}?namespace=${part(namespace ?? "default")}`;

/** Returns the response, or as `manual` why the stack cannot save the change. @param {Change} change @param {boolean} isDryRun */
async function sendSetting({ stack, name, setting }, isDryRun) {
  const manual = (/** @type {string} */ reason) => ({ manual: `${reason}, this is a manual change, so the next deploy of ${stack} may undo it.` });
  if (!(may(READ_SETTINGS, stack) && may(EDIT_SETTINGS, stack))) return manual("Without the permission to change the stack's settings");
  try {
    return await patch(settingsPath(stack), { ...forService(name, setting), ...(isDryRun && { dry_run: true }) });
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 409)) throw error;
    const reason = /needs feature level/.test(error.message) ? "Until all nodes are upgraded" : /is a preview/.test(error.message) && "In a preview";
    if (!reason) throw error;
    return manual(reason);
  }
}

/** The dry run of a change as a setting; null if it is none. @param {Change} change @returns {Promise<{manual?: string, warnings?: string[]} | null>} */
export const rehearse = async (change) => (change.stack && change.setting ? sendSetting(change, true) : null);

/** The dry run that says where an app's replicas would run. @param {any} spec @param {boolean} exists */
export const planPlacement = (spec, exists) => post("/deploy", spec, { dry_run: true, update: exists || undefined });

/** Makes a change, and returns the response. @param {Change} change */
export async function apply(change) {
  if (!(change.stack && change.setting)) return change.direct();
  const saved = await sendSetting(change, false);
  if (!saved.manual) return saved;
  const answer = await change.direct();
  return { warnings: [...(answer?.warnings ?? []), saved.manual] };
}

/** A new app. It joins the stack of its namespace, if there is one. @param {any} spec @returns {Promise<Change>} */
export async function creation(spec) {
  const settings = await findSettings(spec.namespace ?? "default");
  if (settings) requireNewService(settings, spec.name);
  return { stack: settings?.name ?? "", name: spec.name, setting: { spec }, direct: () => post("/deploy", spec) };
}

/** Creates a job that belongs to no stack, so deploys leave it alone. A stack's cron jobs extend its services. @param {any} spec */
export const createJob = (spec) => post("/jobs", spec);

/** Throws for the name of an added service, which the same request would replace. @param {any} settings @param {string} name */
export function requireNewService(settings, name) {
  if (isAdded(settings, name)) throw new Error(`Name: ${settings.name} already has a service ${name}. Choose another name.`);
}

/** @param {any} settings @param {string} name */
const isAdded = (settings, name) => settings.services.some((/** @type {any} */ one) => one.name === name && (one.spec || one.extends));

/** @param {Kind} kind @param {any} before @param {any} after @param {(answer: any) => any} specOf as for `replace` @returns {Change} */
export function edit(kind, before, after, specOf) {
  const stack = findStack(before);
  if (stack && !differences(before, after).length) return { stack, name: before.name, setting: null, direct: async () => ({}) };
  return { stack, name: before.name, setting: { edit: { before, after } }, direct: () => replace(pathOf(kind, before), after, before, specOf) };
}

/** New or changed routes of an app. @param {any} app @param {any} before its spec @param {any[]} routes @param {(spec: any) => any} complete adds the ports that they need
 * @param {(answer: any) => any} specOf as for `replace` @returns {Change} */
export function routing(app, before, routes, complete, specOf) {
  const direct = () => {
    // Its spec is still the old one, with which this update would undo the other.
    if (app.deployment_id) throw new Error(`${app.name} is being updated. Add the domain when that has finished.`);
    return replace(pathOf("apps", app), complete({ ...before, routes: [...(before.routes ?? []), ...routes] }), before, specOf);
  };
  // A route that exists keeps its other settings, such as its guards.
  const saved = routes.map((route) => ({ ...before.routes?.find((/** @type {any} */ one) => routeName(one) === routeName(route)), ...route }));
  return { stack: findStack(app), name: app.name, setting: { routes: saved }, direct };
}

/** @param {any} app @param {number} replicas @param {boolean} isSetting @returns {Change} */
export const scaling = (app, replicas, isSetting) => ({
  stack: findStack(app),
  name: app.name,
  setting: isSetting ? { replicas } : null,
  direct: () => post("/scale", { name: app.name, replicas }, { namespace: app.namespace }),
});

/** Rolls back an app that is in no stack. A stack is rolled back as a whole. @param {any} app @param {number} revision */
export const rollBackApp = ({ name, namespace }, revision) => post(`/apps/${part(name)}/rollback`, { to: revision }, { namespace });

/** A service of the stack's files can only be deleted until the next deploy. @param {Kind} kind @param {any} spec @param {any} settings those of its stack, if any @returns {Change} */
export const deletion = (kind, spec, settings) => ({
  stack: findStack(spec),
  name: spec.name,
  setting: settings && isAdded(settings, spec.name) ? { spec: null } : null,
  direct: () => del(pathOf(kind, spec)),
});
