// What the forms of a new stack share: its name, its offered domain, and the settings that its first deploy gets.

import { get, part, patch } from "../../core/api.js";
import { html, useEffect, useRef, useState } from "../../core/html.js";
import { greeting } from "../../core/session.js";
import { Field } from "../../parts/form.js";
import { looksSecret, parseVariables } from "../../parts/variables.js";
import { route } from "../deploy/spec.js";

const TYPING_MS = 200;
export const NAME_PATTERN = "[a-z0-9][a-z0-9._\\-]*";

/** The namespaces in which the user may deploy; null: all. */
export const ownNamespaces = () => greeting.value?.operations["POST /deploy"] ?? null;

/** @param {string} name @returns {Promise<{is_taken: boolean, domain: string | null, has_settings: boolean}>} */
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

/**
 * Returns the function that stores the settings for a stack's first deploy. When that deploy is refused and the form is sent
 * again, it replaces what it has stored before.
 */
export function useFirstSettings() {
  const saved = useRef({ stack: "", names: /** @type {string[]} */ ([]), service: "", domain: "" });
  /** @param {string} stack @param {Record<string, string>} given @param {string} domain @param {{service: string, port?: number}} [target] */
  return async (stack, given, domain, target) => {
    const before = saved.current.stack === stack ? saved.current : { names: [], service: "", domain: "" };
    const variables = Object.fromEntries([...before.names.map((name) => [name, null]), ...Object.keys(given).map((name) => [name, { value: given[name], secret: looksSecret(name, given[name]) }])]);
    const text = domain.trim().replace(/^https:\/\//, "").replace(/\/$/, "");
    const added = text && target ? { ...route(text), ...(target.port && { port: target.port }) } : null;
    /** @type {Record<string, any>} */
    const services = before.domain ? { [before.service]: { remove_routes: [before.domain] } } : {};
    if (added && target) services[target.service] = { ...services[target.service], routes: [added] };
    if (Object.keys(variables).length || Object.keys(services).length) await patch(`/stacks/${part(stack)}/settings`, { variables, services });
    saved.current = { stack, names: Object.keys(given), service: target?.service ?? "", domain: added?.domain ?? "" };
  };
}

/** Throws if a stack has the name, because a deploy would replace it. @param {string} name */
export async function requireFreeName(name) {
  const answer = await checkName(name);
  if (answer.is_taken) throw new Error(`Name: a stack named ${name} already exists. Choose another name.`);
  return answer;
}
