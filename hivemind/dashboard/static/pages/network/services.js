// The services.

import { post } from "../../core/api.js";
import { plural } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { NAMESPACE, code } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { Action } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { Empty, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Load balancer", value: (service) => service.name, width: "22%" },
  {
    title: "Endpoints",
    value: (service) => service.endpoints.length,
    show: (service) => html`<${Status} of=${service.endpoints.length ? plural(service.endpoints.length, "endpoint") : "none"} tone=${service.endpoints.length ? "good" : "bad"} />`,
  },
  code("DNS name", "domain"),
  code("Address", "virtual_ip"),
  { title: "Services", value: (service) => service.apps.join(", ") },
  { title: "Load balancing", value: (service) => service.load_balancing_strategy, wide: true },
  NAMESPACE,
];

export function Services() {
  const { rows, error } = useRows("/services");
  return html`<${Table} sorted label="load balancers" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ service) => `${service.namespace}/${service.name}`}
    href=${(/** @type {any} */ service) => to("network", "services", service.name, service.namespace)} filters=${{ Namespace: (/** @type {any} */ service) => service.namespace }}
    empty=${html`<${Empty} title="No load balancers yet."><p>Each service gets one: a DNS name and an address for its healthy replicas.</p><//>`} />`;
}

const FIRST = { name: "", namespace: "default", port: "", host: "", endpoints: "" };

export function NewService() {
  const { values: form, field, reset } = useFields(FIRST);
  const lines = form.endpoints.split(/[\s,]+/).filter(Boolean);
  const endpoint = (/** @type {string} */ line) => {
    const [, address, port] = line.match(/^(\[[\da-f:]+\]|[\d.]+)(?::(\d+))?$/i) ?? [];
    if (!address) throw new Error(`Endpoints: expected 10.0.0.5 or 10.0.0.5:5432, got "${line}"`);
    return { ip_address: address.replace(/[[\]]/g, ""), ...(port && { port: Number(port) }) };
  };
  const create = async () => {
    const [name, namespace] = [form.name.trim(), form.namespace.trim()];
    const port = { port: Number(form.port), ...(form.host && { host_port: Number(form.host) }) };
    await goAfter(post("/services", { name, namespace, ports: [port], endpoints: lines.map(endpoint) }), to("network", "services", name, namespace));
  };
  const command = ["service", "create", form.name || "NAME", "--port", `${form.host && `${form.host}:`}${form.port || "PORT"}`, ...lines.flatMap((line) => ["--endpoint", line]), ...inNamespace(form.namespace)];
  return html`<${Action} needs="POST /services" label="New load balancer" kind="primary" icon="deploy" command=${command} opened=${() => reset()} run=${create} about="Each service already has one. Create another to reach servers outside the cluster, or to combine several services.">
    ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("port", "Port", { type: "number", required: true, more: { min: 1, max: 65535 } })}
    ${field("endpoints", "Servers", { type: "area", hint: "One per line, such as 10.0.0.5 or 10.0.0.5:5432. Leave empty to use only the services that join it.", more: { rows: 3 } })}
    ${field("host", "Published port", { type: "number", hint: "On every node. Leave empty to keep it inside the cluster.", more: { min: 1, max: 65535 } })} ${field("namespace", "Namespace", { required: true })}
  <//>`;
}
