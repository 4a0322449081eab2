// What the forms of a new stack share: its name, its offered domain, and the settings that its first deploy gets.

import { get, part, patch } from "../../core/api.js";
import { html, useEffect, useRef, useState } from "../../core/html.js";
import { greeting } from "../../core/session.js";
import { Check, Field } from "../../parts/form.js";
import { looksSecret, parseVariables } from "../../parts/variables.js";
import { route } from "../deploy/spec.js";

const TYPING_MS = 200;
export const NAME_PATTERN = "[a-z0-9][a-z0-9._\\-]*";

/** The namespaces in which the user may deploy; null: all. */
export const ownNamespaces = () => greeting.value?.operations["POST /deploy"] ?? null;

/** @param {string} name @returns {Promise<{is_taken: boolean, domain: string | null, has_settings: boolean, has_build_settings: boolean}>} */
export const checkName = (name) => get(`/stacks/${part(name)}/availability`);

/** A name for the stack of a repository or an image: its own, or else an unused one that the user may have. @param {string} source */
export async function suggestName(source) {
  const last = source.trim().replace(/\/+$/, "").split("/").at(-1) ?? "";
  const wanted = last.toLowerCase().replace(/\.git$/, "").replace(/[^a-z0-9]+/g, "-").slice(0, 50).replace(/^-|-$/g, "") || "app";
  const own = ownNamespaces();
  const names = own ? [...own.filter((one) => one === wanted), ...own.slice(0, 20)] : [wanted, ...[2, 3, 4, 5].map((number) => `${wanted}-${number}`)];
  for (const name of names) if (!(await checkName(name)).is_taken) return name;
  return names[0] ?? wanted;
}

/** @param {{value: string, set: (value: string) => void, required?: boolean}} props */
export const NameField = ({ value, set, required = true }) =>
  html`<${Field} label="Name" value=${value} set=${set} required=${required} options=${ownNamespaces() ?? []} more=${{ pattern: NAME_PATTERN }}
    hint=${ownNamespaces() ? "One of your namespaces." : "Also the stack's namespace."} />`;

/**
 * The domain of a new stack: the one that the cluster offers for its name, until the user types another.
 * @param {string} name "": none is offered
 */
export function useDomain(name) {
  const [typed, setDomain] = useState(/** @type {string | null} */ (null));
  const [offer, setOffer] = useState({ name: "", domain: "" });
  useEffect(() => {
    if (!new RegExp(`^${NAME_PATTERN}$`).test(name)) return undefined;
    let isCurrent = true;
    const show = (/** @type {string | null} */ domain) => isCurrent && setOffer({ name, domain: domain ?? "" });
    // The deploy reports a name that the user may not have.
    const timer = setTimeout(() => checkName(name).then(({ domain }) => show(domain), () => show(null)), offer.name ? TYPING_MS : 0);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [name]);
  const domain = typed ?? (offer.name === name ? offer.domain : "");
  return { domain, setDomain, isPending: typed === null && name !== "" && offer.name !== name && new RegExp(`^${NAME_PATTERN}$`).test(name) };
}

/** @param {{value: string, set: (value: string) => void}} props */
export const DomainField = ({ value, set }) =>
  html`<${Field} label="Domain" value=${value} set=${set} hint="Served publicly with HTTPS. Its DNS record must point at your nodes. Leave empty for none." />`;

/** The choice among the ports of a compose file. @param {{ports: {service: string, port: number}[], value: string, set: (value: string) => void}} props `value`: an index */
export const ServiceField = ({ ports, value, set }) =>
  html`<${Field} label="Service and port" type="choice" value=${value} set=${set} hint="Where the domain leads." options=${ports.map((one, i) => [String(i), `${one.service}, port ${one.port}`])} />`;

/** @param {{value: string, set: (value: string) => void}} props */
export const VariablesField = ({ value, set }) =>
  html`<${Field} label="Variables" type="area" value=${value} set=${set} more=${{ rows: Math.min(12, Math.max(3, value.split("\n").length + 1)) }}
    hint="Type NAME=value, or paste a .env file. Passwords and keys are stored as secrets. Empty values are skipped." />`;

/** The variables that have a value. @param {string} text @returns {Promise<Record<string, string>>} */
export async function readVariables(text) {
  const { variables } = text.trim() ? await parseVariables(text) : { variables: {} };
  return Object.fromEntries(Object.entries(variables).filter(([, value]) => value));
}

const URL_VARIABLES = /** @type {Record<string, string>} */ ({ postgres: "DATABASE_URL", mariadb: "DATABASE_URL", redis: "REDIS_URL" });

/** The databases of a new stack: `fields` offers them, `engines` are the chosen ones, and `suggest` chooses those for missing variables. */
export function useDatabases() {
  // Null until the user chooses.
  const [engine, setEngine] = useState(/** @type {string | null} */ (null));
  const [hasRedis, setRedis] = useState(/** @type {boolean | null} */ (null));
  const [missing, suggest] = useState(/** @type {string[]} */ ([]));
  const [sql, redis] = [engine ?? (missing.includes("DATABASE_URL") ? "postgres" : ""), hasRedis ?? missing.includes("REDIS_URL")];
  const fields = html`<div>
    <${Field} label="Database" type="choice" value=${sql} set=${setEngine} options=${[["", "None"], ["postgres", "PostgreSQL"], ["mariadb", "MariaDB"]]} hint="Added before the first deploy. The services get DATABASE_URL." />
    <${Check} label="Add Redis" value=${redis} set=${setRedis} hint="The services get REDIS_URL." />
  </div>`;
  return { fields, engines: [sql, redis ? "redis" : ""].filter(Boolean), suggest };
}

/** Whether an added database can set the variable. @param {string} name */
export const isDatabaseUrl = (name) => Object.values(URL_VARIABLES).includes(name);

/**
 * @typedef {object} FirstSettings
 * @property {Record<string, string>} variables
 * @property {string} domain
 * @property {{service: string, port?: number}} [target] where the domain leads
 * @property {string[]} [engines] of databases
 * @property {{service: string, path: string}} [volume]
 * @property {Record<string, any>} [build] the build settings; null where there is none
 * @property {boolean} [buildsGetSecrets] whether builds get the secret variables and the URLs of the databases
 */

/** @param {FirstSettings} settings @returns {[string, any][]} the changes that store those of services, by service */
function listChanges({ domain, target, engines = [], volume }) {
  const text = domain.trim().replace(/^https:\/\//, "").replace(/\/$/, "");
  const changes = engines.map((engine) => /** @type {[string, any]} */ ([engine, { database: { engine } }]));
  if (text && target) changes.push([target.service, { routes: [{ ...route(text), ...(target.port && { port: target.port }) }] }]);
  if (volume) changes.push([volume.service, { patch: { volumes: [{ name: "data", mount_path: volume.path }] } }]);
  return changes;
}

/** The change that takes back one of `listChanges`. @param {any} change */
function reverse({ database, routes, patch: fields }) {
  if (database) return { spec: null };
  return routes ? { remove_routes: [routes[0].domain] } : { unset: [`volumes.${fields.volumes[0].mount_path}`] };
}

/**
 * Stores the settings for a stack's first deploy. When that deploy is refused and the form is sent again, `save` replaces what
 * it has stored before, and `claim` accepts the name, although a database has taken it.
 */
export function useFirstSettings() {
  const saved = useRef({ stack: "", names: /** @type {string[]} */ ([]), changes: /** @type {[string, any][]} */ ([]), reset: /** @type {Record<string, any>} */ ({}) });
  /** @param {string} stack */
  const claim = (stack) => (saved.current.stack === stack && saved.current.changes.some(([, change]) => change.database) ? checkName(stack) : requireFreeName(stack));
  /** @param {string} stack @param {FirstSettings} settings */
  const save = async (stack, settings) => {
    const { variables: given, engines = [] } = settings;
    const taken = engines.map((engine) => URL_VARIABLES[engine]).find((name) => name in given);
    if (taken) throw new Error(`Variables: the added database sets ${taken}. Remove that line, or add no database.`);
    const before = saved.current.stack === stack ? saved.current : { names: [], changes: [], reset: {} };
    const variables = Object.fromEntries([...before.names.map((name) => [name, null]), ...Object.keys(given).map((name) => [name, { value: given[name], secret: looksSecret(name, given[name]) }])]);
    const changes = listChanges(settings);
    const without = (/** @type {[string, any][]} */ all, /** @type {[string, any][]} */ others) => all.filter((one) => !others.some((other) => JSON.stringify(other) === JSON.stringify(one)));
    /** @type {Record<string, any>} */
    const services = {};
    for (const [name, change] of without(before.changes, changes)) services[name] = { ...services[name], ...reverse(change) };
    for (const [name, change] of without(changes, before.changes)) services[name] = { ...services[name], ...change };
    const chosen = Object.entries(settings.build ?? {}).filter(([, value]) => value !== null);
    const secret = [...Object.keys(given).filter((name) => looksSecret(name, given[name])), ...engines.map((engine) => URL_VARIABLES[engine])];
    const mark = (/** @type {boolean} */ isGiven) => Object.fromEntries((settings.buildsGetSecrets ? secret : []).map((name) => [name, isGiven]));
    const secrets = { .../** @type {any} */ (before.reset).secrets, ...mark(true) };
    const build = { ...before.reset, ...Object.fromEntries(chosen), secrets };
    // A cluster with older nodes refuses any build settings.
    const hasBuild = Object.keys(build).length > 1 || Object.keys(secrets).length > 0;
    if (Object.keys(variables).length || Object.keys(services).length || hasBuild) await patch(`/stacks/${part(stack)}/settings`, { variables, services, ...(hasBuild && { build }) });
    saved.current = { stack, names: Object.keys(given), changes, reset: { ...Object.fromEntries(chosen.map(([name]) => [name, null])), secrets: mark(false) } };
  };
  return { claim, save };
}

/** Throws if a stack has the name, because a deploy would replace it. @param {string} name */
async function requireFreeName(name) {
  const answer = await checkName(name);
  if (answer.is_taken) throw new Error(`Name: a stack named ${name} already exists. Choose another name.`);
  return answer;
}
