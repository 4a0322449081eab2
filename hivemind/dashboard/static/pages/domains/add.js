// "Add a domain": a new route in the spec of an app, or in the settings of its stack.

import { get, part } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { may } from "../../core/session.js";
import { inNamespace } from "../../parts/command.js";
import { Action, note } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { replace } from "../../parts/spec.js";
import { findStack } from "../../parts/stack-note.js";
import { routeName, saveService } from "../../parts/stack-settings.js";
import { Loading, Problem } from "../../parts/state.js";
import { specOf } from "../deploy/app-form.js";
import { route, withPorts } from "../deploy/spec.js";

const DATABASE_IMAGE = /postgres|mariadb|mysql|redis|valkey/;

/** @param {string} key the namespace and the name of the app: "shop/web" @param {string} line the route in its short form
 * @param {string[]} groups those that may log in; none for a route without a login */
async function addRoute(key, line, groups) {
  const [namespace, name] = key.split("/");
  const path = `/apps/${part(name)}?namespace=${part(namespace)}`;
  const app = await get(path);
  const spec = await specOf(app);
  const added = groups.length ? { ...route(line), login: { groups } } : route(line);
  const update = () => {
    // Its spec is still the old one, with which this update would undo the other.
    if (app.deployment_id) throw new Error(`${name} is being updated. Add the domain when that has finished.`);
    return replace(path, withPorts({ ...spec, routes: [...(spec.routes ?? []), added] }), spec, specOf);
  };
  // A route that exists keeps its other settings, such as its guards.
  const known = spec.routes?.find((/** @type {any} */ one) => routeName(one) === routeName(added));
  const answer = await (findStack(app) ? saveService(namespace, name, { routes: [{ ...known, ...added }] }, update) : update());
  for (const warning of answer.warnings ?? []) note(warning);
}

/** The one service of a stack that a domain is likely for; "" if there is no such one. @param {any} stack */
function suggestService({ name, services }) {
  const all = /** @type {any[]} */ (services).filter((one) => !DATABASE_IMAGE.test(one.image));
  const [only] = [all.filter((one) => one.domains?.length), all.filter((one) => one.ports?.length), all].find((some) => some.length === 1) ?? [];
  return only ? `${name}/${only.name}` : "";
}

/** @param {{stack?: any}} props the stack whose services to choose from; by default all services */
export function AddDomain({ stack }) {
  const { values, field, reset } = useFields({ domain: "", app: "", port: "", https: true, login: "" });
  const [namespace, name] = values.app.split("/");
  const domain = values.domain.trim().replace(/^https?:\/\//, "");
  const line = `${values.https ? "" : "http://"}${domain || "DOMAIN"}${values.port && `=${values.port}`}`;
  const groups = values.login.split(/[\s,]+/).filter(Boolean);
  const words = ["domain", "add", line, name || "APP", "--save", ...groups.flatMap((/** @type {string} */ group) => ["--login", group])];
  return html`<${Action} needs="PUT /apps/{app_name}" namespace=${stack?.name} label="Add a domain" confirm="Add" kind="primary" icon="deploy" opened=${() => reset({ app: stack ? suggestService(stack) : "" })}
    command=${[...words, ...inNamespace(namespace)]} run=${() => addRoute(values.app, line, groups)} done=${`Adding ${domain} to ${name}`}>
    ${field("domain", "Domain", { required: true, hint: "Such as shop.example.com or shop.example.com/api. Point its DNS records at your nodes.", more: { autofocus: true } })}
    <${Target} field=${field} chosen=${values.app} only=${stack?.name ?? ""} />
    ${field("https", "HTTPS", { hint: "The certificate is obtained and renewed automatically." })}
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
    ${findStack(app) && html`<p class="faint">Saved in the settings of stack ${findStack(app)}, so every deploy keeps it.</p>`}
    ${field("port", "Container port", { type: "number", required: !isKnown, options: ports.slice(0, 20), hint: "The port that the service listens on.", more: { min: 1, max: 65535, placeholder: isKnown ? ports[0] : "" } })}
  `;
}
