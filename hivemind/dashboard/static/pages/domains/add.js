// "Add a domain": a new route in the spec of an app.

import { get, part } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { may } from "../../core/session.js";
import { inNamespace } from "../../parts/command.js";
import { Action, note } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { replace } from "../../parts/spec.js";
import { StackNote, findStack } from "../../parts/stack-note.js";
import { Loading, Problem } from "../../parts/state.js";
import { specOf } from "../deploy/app-form.js";
import { route, withPorts } from "../deploy/spec.js";

/** @param {string} key the namespace and the name of the app: "shop/web" @param {string} line the route in its short form
 * @param {string[]} groups those that may log in; none for a route without a login */
async function addRoute(key, line, groups) {
  const [namespace, name] = key.split("/");
  const path = `/apps/${part(name)}?namespace=${part(namespace)}`;
  const app = await get(path);
  // Its spec is still the old one, with which this update would undo the other.
  if (app.deployment_id) throw new Error(`${name} is being updated. Add the domain when that has finished.`);
  const spec = await specOf(app);
  const added = groups.length ? { ...route(line), login: { groups } } : route(line);
  const answer = await replace(path, withPorts({ ...spec, routes: [...(spec.routes ?? []), added] }), spec, specOf);
  for (const warning of answer.warnings ?? []) note(warning);
}

export function AddDomain() {
  const { values, field, reset } = useFields({ domain: "", app: "", port: "", https: true, login: "" });
  const [namespace, name] = values.app.split("/");
  const domain = values.domain.trim().replace(/^https?:\/\//, "");
  const line = `${values.https ? "" : "http://"}${domain || "DOMAIN"}${values.port && `=${values.port}`}`;
  const groups = values.login.split(/[\s,]+/).filter(Boolean);
  const words = groups.length ? ["domain", "add", line, name || "APP", ...groups.flatMap((/** @type {string} */ group) => ["--login", group])] : ["app", "update", name || "APP", "--domain", line];
  return html`<${Action} needs="PUT /apps/{app_name}" label="Add a domain" confirm="Add" kind="primary" icon="deploy" opened=${() => reset()}
    command=${[...words, ...inNamespace(namespace)]} run=${() => addRoute(values.app, line, groups)} done=${`Adding ${domain} to ${name}`}>
    ${field("domain", "Domain", { required: true, hint: "Such as shop.example.com or shop.example.com/api. Point its DNS records at your nodes.", more: { autofocus: true } })}
    <${Target} field=${field} chosen=${values.app} line=${line} />
    ${field("https", "HTTPS", { hint: "The certificate is obtained and renewed automatically." })}
    ${field("login", "Login for groups", { hint: "Only members of these groups get access, after logging in to the cluster. Comma-separated; leave empty to allow everyone." })}
  <//>`;
}

/** The choice of an app and its port. @param {{field: any, chosen: string, line: string}} props `line`: the route in its short form */
function Target({ field, chosen, line }) {
  const { rows, error } = useRows("/apps", { fields: "name,namespace,ports,labels" });
  if (!rows) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const apps = rows.filter((one) => may("PUT /apps/{app_name}", one.namespace));
  const options = apps.map(({ name, namespace }) => [`${namespace}/${name}`, namespace === "default" ? name : `${name} (${namespace})`]);
  const app = apps.find((one) => `${one.namespace}/${one.name}` === chosen);
  const ports = [...new Set((app?.ports ?? []).filter((/** @type {any} */ port) => port.protocol === "tcp").map((/** @type {any} */ port) => String(port.container_port)))];
  const isKnown = ports.length === 1;
  return html`
    ${field("app", "App", { type: "choice", required: true, options: [["", apps.length ? "Choose…" : "Deploy an app first"], ...options] })}
    <${StackNote} of=${app} effect="removes this domain" />
    ${findStack(app) && html`<p>In the compose file, list <code>${line}</code> with the service's other domains under <code>x-hivemind.routes</code>.</p>`}
    ${field("port", "Container port", { type: "number", required: !isKnown, options: ports.slice(0, 20), hint: "The port that the app listens on.", more: { min: 1, max: 65535, placeholder: isKnown ? ports[0] : "" } })}
  `;
}
