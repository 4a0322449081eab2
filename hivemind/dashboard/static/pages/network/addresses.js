// Floating addresses, with the nodes that hold them and those that could.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { may } from "../../core/session.js";
import { NODE, actions } from "../../parts/columns.js";
import { Delete, note } from "../../parts/dialog.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { labels, text } from "../../parts/settings.js";
import { SpecAction } from "../../parts/spec.js";
import { Empty, Problem, Status, prose } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** Without a leader, an address moves without an event. */
const LIVE = { every: 3 };
/** @type {Record<string, string>} */
const TONES = { held: "good", holding: "good", standby: "quiet", drained: "quiet", suspended: "busy", unknown: "busy", unheld: "bad", contested: "bad", unfit: "bad" };

/** @param {{of: string, why?: string}} props */
const State = ({ of, why }) => html`<${Status} of=${of} tone=${TONES[of]} why=${why} />`;

/** @param {Record<string, string>} labels */
const formatLabels = (labels) => Object.entries(labels).map(([key, value]) => `${key}=${value}`).join(", ");

/** @param {{row: any, back?: string}} props */
const Remove = ({ row: { address, provider }, back }) => html`<${Delete} needs="DELETE /addresses/{address}" name=${address} back=${back} command=${["address", "rm", address]} path=${`/addresses/${part(address)}`}
  about=${`Clients that use this address no longer reach the cluster.${provider ? ` The address stays in your account at ${provider}.` : ""}`} />`;

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Address", value: (row) => row.address },
  { title: "Status", value: (row) => `${row.status} ${row.message}`, show: (row) => html`<${State} of=${row.status} why=${row.message} />`, width: "34%" },
  { title: "Holder", value: (row) => row.holders.join(", ") || "–" },
  { title: "Standby nodes", value: (row) => row.candidates.filter((/** @type {any} */ node) => node.state === "standby").length, number: true },
  { title: "Network", value: (row) => row.provider ?? "LAN" },
  actions((row) => html`<${Remove} row=${row} />`),
];

/** @type {import("../../parts/table.js").Column[]} */
const CANDIDATES = [
  NODE,
  { title: "State", value: (node) => `${node.state} ${node.message}`, show: (node) => html`<${State} of=${node.state} why=${node.message} />`, width: "50%" },
  { title: "Interface", value: (node) => node.interface ?? "–" },
];

export function Addresses() {
  const { rows, error } = useRows("/addresses", LIVE);
  return html`<${Table} label="floating addresses" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ row) => row.address} href=${(/** @type {any} */ row) => to("network", "addresses", row.address)}
    empty=${html`<${Empty} title="No floating addresses yet."><p>A floating address moves to another node when its holder fails. Point your DNS records or your router's port forwarding at it.</p><//>`} />`;
}

/** @param {{address: string}} props */
export function Address({ address }) {
  const { data: row, error } = useLive(`/addresses/${part(address)}`, LIVE);
  const up = /** @type {[string, string][]} */ ([["Floating addresses", "network/addresses"]]);
  if (!row) return html`<${Waiting} title=${address} up=${up} error=${error} />`;
  return html`<${Page} title=${row.address} up=${up} state=${html`<${State} of=${row.status} />`} actions=${html`<${Remove} row=${row} back="network/addresses" />`} command=${["address", "info", row.address]}>
    <${Problem} error=${error} />
    ${row.message && html`<p class=${row.status === "held" ? "problem mild" : "problem"}>${prose(row.message)}</p>`}
    <${Panel} title="Settings">
      <${Facts} rows=${[
        ["Network", row.provider ? `Cloud provider ${row.provider}` : "LAN"],
        ["Node labels", formatLabels(row.node_selector) || "Any node"],
        ["Interface", row.interface],
        ["Labels", formatLabels(row.labels)],
      ]} />
    <//>
    <${Panel} title="Nodes"><${Table} plain label="nodes" rows=${row.candidates} columns=${CANDIDATES} id=${(/** @type {any} */ node) => node.node_id} /><//>
  <//>`;
}

/** @type {import("../../parts/settings.js").Settings} */
const SETTINGS = {
  address: { ...text("address"), flag: (address) => [String(address).trim() || "ADDRESS"] },
  provider: text("provider", "--provider"),
  interface: text("interface", "--interface"),
  selector: labels("node_selector", "--node-label", "Node labels"),
};

/** @param {any} spec */
async function create(spec) {
  const { warnings } = await post("/addresses", spec);
  for (const warning of warnings) note(warning, { bad: true });
}

export function NewAddress() {
  const providers = useRows(may("GET /cloud/providers") ? "/cloud/providers" : null).rows ?? [];
  const fields = (/** @type {any} */ field, /** @type {any} */ { provider }) => html`
    ${field("address", "Address", { required: true, more: { autofocus: true }, hint: provider ? "A floating address that your account already has." : "An unused address in the nodes' subnet, outside the DHCP range." })}
    <div class="pair">
      ${providers.length > 0 && field("provider", "Network", { type: "choice", options: [["", "LAN"], ...providers.map((one) => one.name)] })}
      ${field("interface", "Interface", { hint: "Leave empty to use the one whose subnet contains the address." })}
    </div>
    ${field("selector", "Node labels", { type: "area", more: { rows: 2 }, hint: "One KEY=VALUE per line. Only nodes with all of them hold the address." })}`;
  return html`<${SpecAction} needs="POST /addresses" label="New address" kind="primary" icon="deploy" settings=${SETTINGS} fields=${fields} spec=${{}} save=${create} command=${["address", "create"]} done="Address created" />`;
}
