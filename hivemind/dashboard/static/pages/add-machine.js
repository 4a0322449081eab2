// "Add a machine": the command that a new machine runs to join.

import { get, post } from "../core/api.js";
import { pageUrl } from "../core/connection.js";
import { html, useState } from "../core/html.js";
import { may } from "../core/session.js";
import { Command, CopyButton, quoted } from "../parts/command.js";
import { Dialog } from "../parts/dialog.js";
import { Icon } from "../parts/icon.js";
import { Problem } from "../parts/state.js";

/** The command that fetches the install script. With TLS, it pins the key of the node that answers. */
async function fetchCommand() {
  const cluster = await get("/cluster");
  if (!cluster.public_key_pin) return `curl -fsS ${quoted(pageUrl("install").href)}`;
  const node = await get(`/nodes/${cluster.node_id}`);
  const host = node.address.includes(":") ? `[${node.address}]` : node.address;
  return `curl -fsSk --pinnedpubkey ${quoted(cluster.public_key_pin)} ${quoted(`https://${host}:${node.api_port}/install`)}`;
}

/** @param {{kind?: string}} props of the button */
export function AddMachine({ kind = "primary" }) {
  const [open, setOpen] = useState(false);
  const [line, setLine] = useState("");
  const [error, setError] = useState(/** @type {Error | null} */ (null));
  if (!may("POST /cluster/join-tokens")) return null;
  const start = async () => {
    setLine("");
    setError(null);
    setOpen(true);
    try {
      const fetching = await fetchCommand();
      const { token } = await post("/cluster/join-tokens", { expires_in: "1h", uses: 1, description: "dashboard" });
      setLine(`${fetching} | sh -s -- --token ${quoted(token)}`);
    } catch (problem) {
      setError(/** @type {Error} */ (problem));
    }
  };
  return html`<button type="button" class=${`button ${kind}`} onClick=${start}><${Icon} name="deploy" />Add a node</button>
    ${open &&
    html`<${Dialog} title="Add a node" wide close=${() => setOpen(false)}>
      <p>Run this as root on the new server. It installs the program and the container engine, and joins the cluster. The token is valid for one node and expires in an hour.</p>
      <${Problem} error=${error} />
      ${line &&
      html`<div class="secret"><code>${line}</code></div>`}
      <${Command} words=${["cluster", "token", "create", "--expires-in", "1h", "--uses", "1"]} />
      ${line && html`<footer><${CopyButton} text=${line} /></footer>`}
    <//>`}`;
}
