// The ports that every node publishes.

import { html, useMemo } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { portRanges, rangeText } from "../../core/ranges.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { NAMESPACE } from "../../parts/columns.js";
import { Empty } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Port", value: (one) => one.port, show: (one) => `${one.address ? `${one.address}:` : ""}${rangeText(one.port, one.count)}/${one.protocol}` },
  { title: "Target", value: (one) => one.name, show: (one) => html`<a href=${to("apps", one.name, "", one.namespace)}>${one.name}</a>` },
  { title: "Target port", value: (one) => one.target, show: (one) => rangeText(one.target, one.count), number: true },
  { title: "Nodes", value: (one) => (one.mode === "host" ? "with a replica" : "all") },
  NAMESPACE,
];

export function Ports() {
  const { rows, error } = useRows("/apps", { fields: "name,namespace,ports" });
  const ports = useMemo(() => rows && published(rows), [rows]);
  return html`<${Table} label="ports" rows=${ports} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => `${one.address} ${one.port}/${one.protocol} ${one.namespace}/${one.name}`}
    empty=${html`<${Empty} title="No published ports."><p>A service with the port 8080:80 is reachable on port 8080 of every node.</p>${may("POST /deploy") && html`<a class="button" href="deploy">Deploy</a>`}<//>`} />`;
}

/** @param {any[]} apps */
const published = (apps) =>
  apps
    .flatMap((app) => portRanges(app.ports).map((/** @type {any} */ one) => ({ ...one, name: app.name, namespace: app.namespace, port: one.host_port, target: one.container_port, address: one.host_address })))
    .filter((one) => one.port)
    .sort((one, other) => one.port - other.port);
