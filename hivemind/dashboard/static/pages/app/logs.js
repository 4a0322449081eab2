// The logs of all replicas, including replaced ones, or of one.

import { part } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { place, setQuery } from "../../core/router.js";
import { useStore } from "../../core/store.js";
import { replicaName } from "../../parts/apps.js";
import { inNamespace } from "../../parts/command.js";
import { Logs } from "../../parts/logs.js";

/** @param {{app: any}} props */
export function AppLogs({ app }) {
  const replica = useStore(place).query.get("replica") ?? "";
  const [container, setContainer] = useState("");
  const { name, namespace } = app;
  const others = [...(app.init_containers ?? []), ...(app.sidecars ?? [])].map((one) => one.name);
  const path = replica ? `/containers/${part(replica)}/logs` : `/apps/${part(name)}/logs`;
  const parameters = { ...(replica ? {} : { namespace, previous: true }), container };
  const command = ["logs", replica || name, "--follow", ...(replica ? [] : ["--previous"]), ...(container ? ["--container", container] : []), ...inNamespace(replica ? "" : namespace)];
  const tools = html`
    <select aria-label="Replica" value=${replica} onChange=${(/** @type {any} */ event) => setQuery({ replica: event.target.value })}>
      <option value="">All replicas</option>
      ${app.containers.map((/** @type {any} */ one) => html`<option key=${one.id} value=${one.id} selected=${one.id === replica}>${replicaName(one.id)}</option>`)}
      ${replica && !app.containers.some((/** @type {any} */ one) => one.id === replica) && html`<option value=${replica} selected>${replica}</option>`}
    </select>
    ${others.length > 0 &&
    html`<select aria-label="Container" value=${container} onChange=${(/** @type {any} */ event) => setContainer(event.target.value)}>
      <option value="">${name}</option>
      ${others.map((other) => html`<option key=${other} value=${other}>${other}</option>`)}
    </select>`}
  `;
  return html`<${Logs} path=${path} parameters=${parameters} command=${command} tools=${tools} />`;
}
