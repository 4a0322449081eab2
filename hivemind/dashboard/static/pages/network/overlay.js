// The network between the containers of all nodes.

import { post, put } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { to } from "../../core/router.js";
import { status } from "../../parts/columns.js";
import { Action } from "../../parts/dialog.js";
import { Field } from "../../parts/form.js";
import { Facts, Panel } from "../../parts/page.js";
import { Loading, Meter, Problem } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @type {import("../../parts/table.js").Column[]} */
const NODES = [
  { title: "Node", value: (node) => node.node_id },
  status("Status", "overlay_status", "overlay_message"),
  { title: "Container subnets", value: (node) => [node.subnet, node.subnet6].filter(Boolean).join(", ") || "–" },
  { title: "Mode", value: (node) => node.mode },
];

export function Overlay() {
  const { data: overlay, error } = useLive("/overlay");
  const [range, setRange] = useState("");
  if (!overlay) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const encrypted = overlay.encryption !== "off";
  const actions = html`
    <${Action} needs="PUT /overlay" label=${encrypted ? "Stop encrypting" : "Encrypt"} title=${encrypted ? "Stop encrypting?" : "Encrypt with WireGuard?"} kind=${encrypted ? "danger" : ""} command=${["overlay", "encrypt", encrypted ? "off" : "wireguard"]}
      about="Connections between containers of different nodes may pause for a moment." run=${() => put("/overlay", { encryption: encrypted ? "off" : "wireguard" })} done="Changing the encryption on all nodes" />
    <${Action} needs="POST /overlay/ranges" label="Add a range" command=${["overlay", "extend", range || "CIDR"]} opened=${() => setRange("")} run=${() => post("/overlay/ranges", { range: range.trim() })} done=${`${range} added`}>
      <${Field} label="Range" value=${range} set=${setRange} required hint="Private addresses that no other network uses, such as 10.247.0.0/16." more=${{ autofocus: true }} />
    <//>`;
  return html`<${Problem} error=${error} />
    <${Panel} title="Addresses" actions=${actions}>
      <${Facts} rows=${[
        ["Containers", overlay.ranges.join(", ")],
        ["Load balancers", overlay.service_range],
        ["Node subnets", html`<${Meter} part=${overlay.subnets_used} whole=${overlay.subnets_total} label="Used subnets" text=${`${overlay.subnets_used} of ${overlay.subnets_total} subnets used`} />`],
        ["Encryption", encrypted ? overlay.encryption : "off"],
      ]} />
    <//>
    <${Panel} title="Nodes"><${Table} plain label="nodes" rows=${overlay.nodes} columns=${NODES} id=${(/** @type {any} */ node) => node.node_id} href=${(/** @type {any} */ node) => to("nodes", node.node_id)} /><//>`;
}
