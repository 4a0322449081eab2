// One service: its endpoints, ports and how it distributes requests.

import { part, put } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { joinRanges, rangeText } from "../../core/ranges.js";
import { to, useNamespace } from "../../core/router.js";
import { replicaName } from "../../parts/apps.js";
import { inNamespace } from "../../parts/command.js";
import { NODE, status } from "../../parts/columns.js";
import { Action, Delete } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { Empty, Problem } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @type {import("../../parts/table.js").Column[]} */
const ENDPOINTS = [
  { title: "Endpoint", value: (one) => `${one.ip_address}${one.port ? `:${one.port}` : ""}`, show: (one) => html`<code>${one.ip_address}${one.port ? `:${rangeText(one.port, one.count)}` : ""}</code>` },
  status("Health", "health"),
  { title: "Container", value: (one) => replicaName(one.container_id) },
  NODE,
];
const STRATEGIES = ["round-robin", "weighted-round-robin", "random", "ip-hash", "least-connections"];

/** @param {{name: string}} props */
export function Service({ name }) {
  const namespace = useNamespace();
  const where = inNamespace(namespace);
  const path = `/services/${part(name)}?namespace=${part(namespace)}`;
  const { data: service, error } = useLive(path);
  const { values: form, field, reset } = useFields({ strategy: "", affinity: "none", prefer: "any" });
  const up = /** @type {[string, string][]} */ ([["Network", "network"]]);
  if (!service) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const actions = html`
    <${Action} needs="PUT /services/{service_name}" namespace=${namespace} label="Edit" title=${`Requests to ${name}`} command=${["service", "update", name, "--strategy", form.strategy || "round-robin", "--affinity", form.affinity, "--prefer", form.prefer, ...where]}
      opened=${() => reset({ strategy: service.load_balancing_strategy, affinity: service.session_affinity, prefer: service.prefer })}
      run=${() => put(path, { load_balancing_strategy: form.strategy, session_affinity: form.affinity, prefer: form.prefer })} done=${`${name} updated`}>
      ${field("strategy", "Distribution", { type: "choice", options: STRATEGIES })} ${field("affinity", "Clients", { type: "choice", options: [["none", "get any endpoint"], ["client-ip", "stay at one endpoint"]] })}
      ${field("prefer", "Nodes", { type: "choice", options: [["any", "send requests to all endpoints"], ["local", "prefer their own endpoints"]] })}
    <//>
    ${!service.apps.length &&
    html`<${Delete} needs="DELETE /services/{service_name}" namespace=${namespace} name=${name} about="Its DNS name and address stop working." command=${["service", "delete", name, ...where]}
      path=${path} back="network" />`}
  `;
  const ports = joinRanges(service.ports, ["port", "target_port", "host_port"], ["protocol"]).map((/** @type {any} */ one) => `${rangeText(one.port, one.count)}${one.target_port && one.target_port !== one.port ? ` → ${rangeText(one.target_port, one.count)}` : ""}${one.protocol === "udp" ? "/udp" : ""}${one.host_port ? `, published at ${rangeText(one.host_port, one.count)}` : ""}`);
  return html`<${Page} title=${name} up=${up} actions=${actions} command=${["service", "info", name, ...where]}>
    <${Problem} error=${error} />
    <${Panel} title="General">
      <${Facts} rows=${[
        ["DNS name", html`<code>${service.domain}</code>`],
        ["Address", service.virtual_ip && html`<code>${service.virtual_ip}</code>`],
        ["Ports", ports.join("; ") || "none"],
        ["Services", service.apps.map((/** @type {string} */ app) => html`<a key=${app} href=${to("apps", app, "", namespace)}>${app}</a> `)],
        ["Distribution", service.load_balancing_strategy],
        ["Clients", service.session_affinity === "client-ip" && `stay at one endpoint for ${service.session_timeout}`],
        ["Nodes", service.prefer === "local" && "prefer their own endpoints"],
        ["PROXY protocol", service.proxy_protocol !== "off" && service.proxy_protocol],
        ["Health check", service.health_check && [service.health_check.protocol, service.health_check.path].filter(Boolean).join(" ")],
      ]} />
    <//>
    <${Panel} title="Endpoints">
      <${Table} plain label="endpoints" rows=${joinRanges(service.endpoints, ["port"], ["container_id", "ip_address"])} columns=${ENDPOINTS} id=${(/** @type {any} */ one) => `${one.container_id} ${one.ip_address} ${one.port}`} empty=${html`<${Empty} title="No endpoints."><p>No replica is running.</p><//>`} />
    <//>
  <//>`;
}
