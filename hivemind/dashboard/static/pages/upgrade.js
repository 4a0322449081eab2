// "Upgrade": the plan, the progress and the outcome of an upgrade of all nodes.

import { get, post } from "../core/api.js";
import { html, useEffect, useState } from "../core/html.js";
import { may } from "../core/session.js";
import { Command } from "../parts/command.js";
import { Dialog } from "../parts/dialog.js";
import { Facts } from "../parts/page.js";
import { Ago, Loading, Problem, Status, prose } from "../parts/state.js";

const LOOK_MS = 1500;
/** @type {Record<string, string>} */
const TONES = { current: "good", upgraded: "good", running: "busy", planned: "quiet" };

export function Upgrade() {
  const [open, setOpen] = useState(false);
  if (!may("POST /cluster/upgrade")) return null;
  return html`<button type="button" class="button" onClick=${() => setOpen(true)}>Upgrade</button>
    ${open && html`<${UpgradeDialog} close=${() => setOpen(false)} />`}`;
}

/** The upgrade that runs, or the last one; null if there was none. */
const fetchLast = () => get("/cluster/upgrade").catch((error) => (error.status === 404 ? null : Promise.reject(error)));

/** @param {{close: () => void}} props */
function UpgradeDialog({ close }) {
  const [shown, setShown] = useState(/** @type {any} */ (null));
  const [last, setLast] = useState(/** @type {any} */ (null));
  const [error, setError] = useState(/** @type {Error | null} */ (null));
  const [busy, setBusy] = useState(true);
  const act = async (/** @type {() => Promise<any>} */ request) => {
    setBusy(true);
    setError(null);
    try {
      setShown(await request());
    } catch (problem) {
      setError(/** @type {Error} */ (problem));
    }
    setBusy(false);
  };
  useEffect(() => {
    act(async () => {
      const found = await fetchLast();
      if (found?.status === "running") return found;
      setLast(found);
      return post("/cluster/upgrade", { dry_run: true });
    });
  }, []);
  const running = shown?.status === "running";
  useEffect(() => {
    if (!running) return;
    let wanted = true;
    const follow = async () => {
      while (wanted) {
        try {
          const now = await get("/cluster/upgrade", { source: shown.source });
          if (!wanted) return;
          setShown(now);
          setError(null);
        } catch (problem) {
          // The node that serves this page restarts, too.
          if (wanted) setError(/** @type {Error} */ (problem));
        }
        await new Promise((resolve) => setTimeout(resolve, LOOK_MS));
      }
    };
    follow();
    return () => {
      wanted = false;
    };
  }, [running]);
  const startable = shown?.status === "planned" && shown.nodes.some((/** @type {any} */ node) => node.status !== "current");
  const start = () => act(() => post("/cluster/upgrade", { source: shown.source }));
  return html`<${Dialog} title="Upgrade the cluster" wide close=${close}>
    <p>Install the new version on one node first. The others are then upgraded one at a time, the leader last, while containers keep running. Apps with replicated volumes first restart on another node. A node that does not come back is rolled back. A node marked manual is skipped: run its command on that machine.</p>
    ${shown ? html`<${Report} upgrade=${shown} />` : busy && html`<${Loading} />`}
    ${shown?.status === "planned" && !startable && html`<p>All nodes run the same version.</p>`}
    ${last && (!shown || shown.status === "planned") && html`<h3>Last upgrade</h3><${Report} upgrade=${last} />`}
    <${Problem} error=${error} />
    <${Command} words=${["cluster", "upgrade"]} />
    <footer>
      ${running && html`<button type="button" class="button" disabled=${busy} onClick=${() => act(() => post("/cluster/upgrade/cancel"))}>Stop after this node</button>`}
      ${startable && html`<button type="button" class="button primary" disabled=${busy} onClick=${start}>Back up and upgrade</button>`}
    </footer>
  <//>`;
}

/** @param {{upgrade: any}} props */
function Report({ upgrade }) {
  const rows = [
    ["Status", html`<${Status} of=${upgrade.status} why=${upgrade.message} tone=${TONES[upgrade.status]} />`],
    ["Program", `${upgrade.version} (${upgrade.digest.slice(0, 12)}) of ${upgrade.source}`],
    ...(upgrade.id ? [["Started", html`<${Ago} at=${upgrade.started_at} />`]] : []),
    ...(upgrade.backup ? [["Backup", html`<code>${upgrade.backup}</code>`]] : []),
  ];
  return html`<${Facts} rows=${rows} />
    ${upgrade.warnings.map((/** @type {string} */ text) => html`<p>Warning: ${text}.</p>`)}
    ${upgrade.nodes.map((/** @type {any} */ node) => html`<${NodeReport} key=${node.node_id} node=${node} />`)}`;
}

/** @param {{node: any}} props */
const NodeReport = ({ node }) => html`<div>
  <p><strong>${node.node_id}</strong> <${Status} of=${node.status} tone=${TONES[node.status]} /></p>
  ${node.message && html`<p>${prose(node.message)}</p>`}
  ${node.command && html`<div class="secret"><code>${node.command}</code></div>`}
  ${node.log.length > 0 && html`<pre>${node.log.join("\n")}</pre>`}
</div>`;
