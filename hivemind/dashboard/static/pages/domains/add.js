// "Add a domain": a new route in the spec of an app, or in the settings of its stack.

import { get, part } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { may } from "../../core/session.js";
import { inNamespace } from "../../parts/command.js";
import { Action, note } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { SavedNote } from "../../parts/stack-note.js";
import { Loading, Problem } from "../../parts/state.js";
import { apply, routing } from "../../parts/workloads.js";
import { specOf } from "../deploy/app-form.js";
import { route, withPorts } from "../deploy/spec.js";

const DATABASE_IMAGE = /postgres|mariadb|mysql|redis|valkey/;

/** @param {string} namespace @param {string} name that of the app @param {any[]} routes */
async function addRoutes(namespace, name, routes) {
  const app = await get(`/apps/${part(name)}`, { namespace });
  const answer = await apply(routing(app, await specOf(app), routes, withPorts, specOf));
  for (const warning of answer.warnings ?? []) note(warning);
}

/** The name with www., or without it if it has it; "" for a wildcard or a name without a dot. @param {string} domain */
export function findTwin(domain) {
  if (!/^[^*]+\.[^.]/.test(domain)) return "";
  return /^www\..+\./i.test(domain) ? domain.slice(4) : `www.${domain}`;
}

/** The route that redirects the twin of a route's domain to it. @param {{domain: string, tls?: string}} target */
const redirectTo = ({ domain, tls }) => ({ domain: findTwin(domain), redirect: `${tls === "off" ? "http" : "https"}://${domain}`, ...(tls === "off" && { tls }) });

/** @param {{stack: string, service: string, target: any}} props `target`: the route to which visitors are sent */
export function AddRedirect({ stack, service, target }) {
  const added = redirectTo(target);
  return html`<${Action} needs="PUT /apps/{app_name}" namespace=${stack} label=${added.domain.startsWith("www.") ? "Redirect www" : `Redirect ${added.domain}`} confirm="Add" title=${`Redirect ${added.domain}?`}
    about=${`Its visitors are sent to ${added.redirect}, with the same path. Point its DNS record at your nodes, too.`} done=${`Adding ${added.domain}`}
    command=${["set", service, "--redirect", `${added.tls ? "http://" : ""}${added.domain}=${target.domain}`, "-n", stack]} run=${() => addRoutes(stack, service, [added])} />`;
}

/** The one service of a stack that a domain is likely for; "" if there is no such one. @param {any} stack */
function suggestService({ name, services }) {
  const all = /** @type {any[]} */ (services).filter((one) => !DATABASE_IMAGE.test(one.image));
  const [only] = [all.filter((one) => one.domains?.length), all.filter((one) => one.ports?.length), all].find((some) => some.length === 1) ?? [];
  return only ? `${name}/${only.name}` : "";
}

/** @param {{stack?: any}} props the stack whose services to choose from; by default all services */
export function AddDomain({ stack }) {
  const { values, field, reset } = useFields({ domain: "", app: "", port: "", https: true, redirects: false, login: "" });
  const [namespace, name] = values.app.split("/");
  const domain = values.domain.trim().replace(/^https?:\/\//, "");
  const line = `${values.https ? "" : "http://"}${domain || "DOMAIN"}${values.port && `=${values.port}`}`;
  const groups = values.login.split(/[\s,]+/).filter(Boolean);
  const twin = domain.includes("/") ? "" : findTwin(domain);
  const add = () => {
    const added = { ...route(line), ...(groups.length > 0 && { login: { groups } }) };
    return addRoutes(namespace, name, twin && values.redirects ? [added, redirectTo(added)] : [added]);
  };
  const words = ["domain", "add", line, name || "APP", "--save", ...groups.flatMap((/** @type {string} */ group) => ["--login", group])];
  return html`<${Action} needs="PUT /apps/{app_name}" namespace=${stack?.name} label="Add a domain" confirm="Add" kind="primary" icon="deploy" opened=${() => reset({ app: stack ? suggestService(stack) : "" })}
    command=${[...words, ...inNamespace(namespace)]} run=${add} done=${`Adding ${domain} to ${name}`}>
    ${field("domain", "Domain", { required: true, hint: "Such as shop.example.com or shop.example.com/api. Point its DNS records at your nodes.", more: { autofocus: true } })}
    <${Target} field=${field} chosen=${values.app} only=${stack?.name ?? ""} />
    ${field("https", "HTTPS", { hint: "The certificate is obtained and renewed automatically." })}
    ${twin && field("redirects", `Redirect ${twin} to it`, { hint: "That name needs a DNS record, too." })}
    ${field("login", "Login for groups", { hint: "Only members of these groups get access, after logging in to the cluster. Comma-separated; leave empty to allow everyone." })}
  <//>`;
}

/** The choice of an app and its port. @param {{field: any, chosen: string, only: string}} props `only`: the namespace; "" for all */
function Target({ field, chosen, only }) {
  const { rows, error } = useRows("/apps", { fields: "name,namespace,ports,labels" });
  if (!rows) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const apps = rows.filter((one) => (!only || one.namespace === only) && may("PUT /apps/{app_name}", one.namespace));
  const options = apps.map(({ name, namespace }) => [`${namespace}/${name}`, namespace === "default" ? name : `${name} (${namespace})`]);
  const app = apps.find((one) => `${one.namespace}/${one.name}` === chosen);
  const ports = [...new Set((app?.ports ?? []).filter((/** @type {any} */ port) => port.protocol === "tcp").map((/** @type {any} */ port) => String(port.container_port)))];
  const isKnown = ports.length === 1;
  return html`
    ${field("app", "Service", { type: "choice", required: true, options: [["", apps.length ? "Choose…" : "Deploy a service first"], ...options] })}
    <${SavedNote} of=${app} />
    ${field("port", "Container port", { type: "number", required: !isKnown, options: ports.slice(0, 20), hint: "The port that the service listens on.", more: { min: 1, max: 65535, placeholder: isKnown ? ports[0] : "" } })}
  `;
}
