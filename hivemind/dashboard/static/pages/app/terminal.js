// A terminal in a replica.

import { html, useState } from "../../core/html.js";
import { place, setQuery } from "../../core/router.js";
import { useStore } from "../../core/store.js";
import { replicaName } from "../../parts/apps.js";
import { Command } from "../../parts/command.js";
import { Empty } from "../../parts/state.js";
import { Terminal } from "../../parts/terminal.js";

/** @param {{app: any}} props */
export function AppTerminal({ app }) {
  const running = app.containers.filter((/** @type {any} */ one) => one.status === "running");
  const asked = useStore(place).query.get("replica");
  const [first] = useState(running[0]?.id);
  const [container, setContainer] = useState("");
  const id = asked ?? first ?? running[0]?.id;
  if (!id) return html`<${Empty} title="No replica is running."><p>Check the status and the logs of the replicas.</p><//>`;
  const sidecars = (app.sidecars ?? []).map((/** @type {any} */ one) => one.name);
  return html`
    <div class="tools">
      <select aria-label="Replica" value=${id} onChange=${(/** @type {any} */ event) => setQuery({ replica: event.target.value })}>
        ${running.map((/** @type {any} */ one) => html`<option key=${one.id} value=${one.id} selected=${one.id === id}>${replicaName(one.id)} on ${one.node_id}</option>`)}
        ${!running.some((/** @type {any} */ one) => one.id === id) && html`<option value=${id} selected>${id}</option>`}
      </select>
      ${sidecars.length > 0 &&
      html`<select aria-label="Container" value=${container} onChange=${(/** @type {any} */ event) => setContainer(event.target.value)}>
        <option value="">${app.name}</option>
        ${sidecars.map((/** @type {string} */ name) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>`}
    </div>
    <${Terminal} id=${id} container=${container} />
    <${Command} words=${["exec", "-it", id, ...(container ? ["--container", container] : []), "sh"]} />
  `;
}
