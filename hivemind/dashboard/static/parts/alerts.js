// Alerts with what to do about them.

import { ApiError, part, post, put } from "../core/api.js";
import { inStackTerms, plural } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useRows } from "../core/live.js";
import { to } from "../core/router.js";
import { may } from "../core/session.js";
import { Action } from "./dialog.js";
import { Ago, Status, prose, withoutCommands } from "./state.js";

const SHOWN = 10;

/** Pages that have one for each subject. */
const NAMED = ["apps", "nodes", "jobs", "pipelines", "certificates"];

/** By kind: what helps, and the page about it. @type {Record<string, [string, string, string?]>} */
export const REMEDIES = {
  "app-failing": ["Check the status and the logs of its replicas. If a change broke it, roll it back under Revisions.", "apps"],
  "site-failing": ["Check the failing requests and the service's latest logs.", "apps", "requests"],
  "responses-unconfirmed": ["Bring back the node with the replica, or add a node that has room for one.", "volumes"],
  "commits-unconfirmed": ["Correct the setting that the message names, or bring back the node with the database's standby.", "apps", "database"],
  "database-at-risk": ["Correct the credentials or the setting that the message names before the database restarts.", "apps", "database"],
  "archive-late": ["Check that the backup schedule's target is reachable and accepts its key.", "apps", "database"],
  "archive-gap": ["Check the recovery window, and acknowledge the alert.", "apps", "database"],
  "rollout-failed": ["Check the logs of the failed replicas, correct the change and deploy again.", "apps", "revisions"],
  "new-image": ["Update the service with the same tag to roll the new image out.", "apps"],
  "poll-failed": ["Check the repository's URL, branch and credentials secret. The cluster retries every minute.", "pipelines"],
  "image-check-failed": ["Check the registry and the namespace's credentials for it. The cluster retries within 15 minutes.", "apps"],
  "data-left-behind": ["A replica left its anonymous volume on a lost node. Mount that volume by name to use the data again, or delete it.", "apps"],
  "volume-missing": ["Mount the disk with the data again, or choose Recover on the volume's page. To start empty, reset the volume.", "volumes"],
  "volume-full": ["The alert resolves when the volume has free space again.", "volumes"],
  "copy-late": ["Check the network and the disk of the replica's node. A lagging replica is not promoted automatically.", "volumes"],
  "copy-missing": ["Start the node that had the replica, or add a node that can have a storage pool.", "volumes"],
  "restore-failed": ["The volume may have only part of a dump. Restore the dump again, or undo the restore.", "volumes"],
  "backup-unreadable": ["Repair the target, back the volume up now, and verify the new backup.", "volumes"],
  "target-shared": ["Shut down the cluster that is not in use, or give one of the two schedules another prefix or directory.", "volumes"],
  "node-cloned": ["Shut the second host down, or empty its data directory. Then acknowledge the alert.", "nodes"],
  "disk-reverted": ["Check the node's volumes, and restore kept copies or backups that have newer data. Then acknowledge the alert.", "volumes"],
  "future-timestamps": ["Check the clocks. If they are right, run: hivemind cluster correct-timestamps.", "nodes"],
  "clock-wrong": ["Set the node's clock, and enable time synchronization (NTP).", "nodes"],
  "daemon-restarting": ["Read the daemon's log on the node: journalctl -u hivemind. The alert resolves when the daemon has run for five minutes.", "nodes"],
  "out-of-memory": ["Give the node more memory, or its services memory limits. Then acknowledge the alert.", "nodes"],
  "rehearsal": ["Check your stacks and their data, and then delete this server.", "stacks"],
  "unresolved-secret": ["Change the password or key in the application, and then deploy the new value.", ""],
  "data-outside-volume": ["Do not restart the database or its machine. Dump it, as the message describes.", ""],
  "folder-split": ["Give both mounts the same files, or keep them apart, as the message describes.", "volumes"],
  "host-path-split": ["Collect the files on one node, as the message describes, or acknowledge the alert.", "nodes"],
  "owner-lost": ["Check the object's settings, and adopt it.", "owners"],
  "pool-failed": ["Repair or replace the disk with the node's storage pool. Replicated volumes fail over to other nodes.", "volumes"],
  "node-problem": ["Fix the cause that the alert names. It resolves a few minutes after the last failed attempt.", "nodes"],
  "pool-damaged": ["Check the disk with the node's storage pool, and drain the node if the disk is failing.", "nodes"],
  "volume-damaged": ["A damaged replica is rebuilt automatically. If the writer is damaged, move the volume to a replica, or restore a backup.", "volumes"],
  "failover-waits": ["Start the lost node, or choose Recover on the volume's page, which shows what would be lost.", "volumes"],
  "copy-kept": ["Check what the copy holds, and recover the files that you need. Then delete it.", "kept-copies"],
  "node-lost": ["Check the node and its network. Its replicas start elsewhere; remove the node if it does not come back.", "nodes"],
  "quorum-lost": ["Start the missing nodes, or repair the network. Containers keep running, but nothing can be changed.", ""],
  "node-unreachable": ["Check the node's routes and firewall. Its containers keep running, but it gets no new ones.", "nodes"],
  "link-broken": ["Check the routes and firewalls between the nodes that the alert names.", ""],
  "udp-blocked": ["Allow UDP on the peer port between all nodes, in both directions.", "nodes"],
  "disk-slow": ["Reduce the load on the node's disk, check it for errors and throttling, or use faster storage.", "nodes"],
  "reboot-failed": ["Check the node, and activate it if it is still drained. hivemind node reboot --cancel resolves the alert.", "nodes"],
  "mass-node-loss": ["Nothing is moved until a majority is back. Unless the cluster was just recovered, check the network between the nodes.", ""],
  "engine-unavailable": ["Start the container engine on the node: systemctl start docker.", "nodes"],
  "disk-full": ["Free space on the node: hivemind image prune removes images that nothing uses.", "nodes"],
  "part-failed": ["Correct or delete the object that the alert names. The node's log has the traceback for a bug report.", ""],
  "project-returned": ["Remove the old containers as the message describes, and disable the job that started them.", "nodes"],
  "port-closed": ["Another program uses the port. Stop it, or publish another port.", "nodes"],
  "no-isolation": ["Load the kernel module br_netfilter on the node, and install nftables.", "nodes"],
  "ports-exposed": ["Set overlay.routed_from to none, or to the machines that route to containers.", "nodes"],
  "address-unheld": ["Install keepalived on the candidates, or connect one of them to the address's network.", "network/addresses"],
  "address-contested": ["Allow VRRP (IP protocol 112) between the nodes in your firewalls.", "network/addresses"],
  "domains-closed": ["Install HAProxy on the node, or free its ports 80 and 443.", "nodes"],
  "certificate-problem": ["Point the domain's DNS records at the nodes and open port 80, or upload a certificate.", "certificates"],
  "machine-failed": ["Check the cloud provider's error message.", "machines"],
  "address-stuck": ["Check the cloud provider's error message, or assign the address to a node in its console.", "machines"],
  "node-pool": ["Raise the pool's limits, or check the cloud provider's error message.", "machines/pools"],
  "domain-unserved": ["Save the domain for another service, or remove it.", "stacks"],
  "operation-waits": ["Let the other operation finish, or end it with the command in the message.", "stacks"],
  "stack-backup-failed": ["Correct the cause, then run the backup again. Earlier recovery points are kept.", "backups"],
  "backup-damaged": ["Put the missing objects back from a copy, or delete the damaged recovery points.", "backups"],
  "backup-incomplete": ["Put the objects back from a copy, or accept their loss with the command in the message.", "backups"],
  "backup-orphaned": ["Put the manifests back from a copy, or delete the data with the command in the message.", "backups"],
  "restore-test-failed": ["Correct the cause, back the stack up again, and verify the new recovery point.", "backups"],
  "backup-failed": ["Check the target of its schedule, and the secret.", "backups"],
  "job-failed": ["Check the run's logs for the cause. The alert resolves with the next successful run.", "jobs"],
  "pipeline-failed": ["Check the run's log for the step that failed.", "pipelines"],
  "vulnerable-image": ["Update the service to an image without these vulnerabilities.", ""],
  "overlay-exhausted": ["Add a range of addresses to the overlay: hivemind overlay extend.", "network/overlay"],
  "overlay-exhausted-ipv6": ["Add an IPv6 range to the overlay.", "network/overlay"],
};

/** Keeps an alert from the receivers for 2 hours, as `hivemind alert silence` does. @param {any} alert */
async function silence(alert) {
  const name = alert.id.toLowerCase().replace(/[^a-z0-9.-]+/g, "-");
  const body = { name, kind: alert.kind, subject: alert.subject, until: new Date(Date.now() + 7200000).toISOString() };
  try {
    await post("/silences", body);
  } catch (error) {
    if (!(error instanceof ApiError) || error.status !== 409) throw error;
    await put(`/silences/${part(name)}`, body);
  }
}

/** The number of open alerts, in red if one is critical; nothing if there are none. */
export function AlertCount() {
  const open = useRows(may("GET /alerts") ? "/alerts" : null, { fields: "severity,status" }).rows?.filter((alert) => alert.status !== "resolved");
  if (!open?.length) return null;
  return html`<span class=${open.some((alert) => alert.severity === "critical") ? "badge critical" : "badge"} title=${plural(open.length, "active alert")}>${open.length.toLocaleString()}</span>`;
}

/** The kinds of alerts that a successful deploy resolves. */
const RESOLVED_BY_DEPLOYS = ["pipeline-failed", "rollout-failed", "app-failing", "site-failing", "job-failed", "domain-unserved"];

/** Whether the stack's deploy in progress may resolve an alert. One that began during the deploy is news. @param {any} stack @param {any} deploy @param {any} alert */
export function mayBeResolved(stack, deploy, alert) {
  const run = stack.source?.last_run;
  const isBuilding = ["pending", "running"].includes(run?.status) && deploy?.source.run_id !== run.id;
  const isOpen = deploy && !deploy.is_final;
  const isEarlier = isOpen ? deploy.status !== "rolling_back" && Date.parse(alert.created_at) <= Date.parse(deploy.created_at) : isBuilding;
  return isEarlier && RESOLVED_BY_DEPLOYS.includes(alert.kind);
}

/** Alerts whose cause is already shown, or that a running deploy may resolve, folded. @param {{rows: any[], isPending?: boolean}} props */
export function RelatedAlerts({ rows, isPending = false }) {
  const [isOpen, setOpen] = useState(false);
  if (!rows.length) return null;
  return html`<details class="related" onToggle=${(/** @type {any} */ event) => setOpen(event.target.open)}>
    <summary>${isPending ? `${plural(rows.length, "earlier alert")} that this deploy may resolve` : plural(rows.length, "related alert")}</summary>
    ${isOpen && html`<ul class="alerts">${rows.map((alert) => html`<${Alert} key=${alert.id} alert=${alert} />`)}</ul>`}
  </details>`;
}

/** The alerts, grouped by their cause, and a button for more of them: a lost node may cause hundreds. @param {{rows: any[], first?: number}} props `first`: how many are shown at first */
export function Alerts({ rows, first = SHOWN }) {
  const [shown, setShown] = useState(first);
  /** @type {Map<string, any[]>} */
  const groups = new Map();
  for (const alert of rows) {
    const key = alert.cause ? `${alert.cause.stack} ${alert.cause.entry}` : alert.id;
    groups.set(key, [...(groups.get(key) ?? []), alert]);
  }
  return html`<ul class="alerts">
    ${[...groups].slice(0, shown).map(([key, alerts]) => (alerts.length > 1 ? html`<${Group} key=${key} rows=${alerts} />` : html`<${Alert} key=${key} alert=${alerts[0]} />`))}
  </ul>
  ${groups.size > shown && html`<button type="button" class="turn" onClick=${() => setShown(shown + 5 * SHOWN)}>Show more (${(groups.size - shown).toLocaleString()})</button>`}`;
}

/** @param {{of: string}} props */
const Severity = ({ of }) => html`<${Status} of=${of} tone=${of === "critical" ? "bad" : "busy"} />`;

/** The alerts that follow from one failed deploy. @param {{rows: any[]}} props */
function Group({ rows }) {
  const { cause, severity } = rows.find((alert) => alert.severity === "critical") ?? rows[0];
  return html`<li>
    <div>
      <p><${Severity} of=${severity} /> <b>Deploy of ${cause.stack} failed</b></p>
      <p>${prose(withoutCommands(cause.message) || cause.message)}</p>
    </div>
    <div class="actions"><a class="button" href=${to("stacks", cause.stack)}>Open the stack</a></div>
    <${RelatedAlerts} rows=${rows} />
  </li>`;
}

/** @param {{alert: any}} props */
function Alert({ alert }) {
  const [remedy, page, tab] = REMEDIES[alert.kind] ?? ["", ""];
  const cause = (page && withoutCommands(alert.message)) || alert.message;
  const commands = alert.message.slice(cause.length + 2);
  const isHomeless = alert.kind === "app-failing" && alert.message.includes("no node fits");
  const name = alert.subject.split("/").at(-1);
  const href = alert.cause ? to("stacks", alert.cause.stack, `deploys/${alert.cause.entry}`) : alert.summary ? to("stacks", alert.namespace, "deploys") : name && NAMED.includes(page) ? to(page, name, tab, alert.namespace || "default") : page;
  return html`<li>
    <div>
      <p>
        <${Severity} of=${alert.severity} /> <b>${inStackTerms(alert.title)}</b>
        ${" "}<span class="faint">started <${Ago} at=${alert.created_at} />${alert.acknowledged_by && `, acknowledged by ${alert.acknowledged_by}`}</span>
      </p>
      <p>${prose(inStackTerms(alert.summary ? withoutCommands(alert.summary) || alert.summary : cause))}</p>
      ${remedy && !alert.cause && !alert.summary && !cause.includes("`hivemind ") && html`<p class="faint">${isHomeless ? "Add a node that fits, or lower the service's requirements." : remedy}</p>`}
      ${commands && !alert.summary && html`<details class="more-fields"><summary>On the command line</summary><p>${prose(commands)}</p></details>`}
    </div>
    <div class="actions">
      ${href && html`<a class="button" href=${href}>${tab === "requests" && !alert.cause ? "View requests" : "View details"}</a>`}
      ${!alert.acknowledged_by &&
      html`<${Action} needs="POST /alerts/{id}/acknowledge" namespace=${alert.namespace || undefined} label="Acknowledge" run=${() => post(`/alerts/${part(alert.id)}/acknowledge`)} />`}
      <${Action} needs="POST /silences" label="Silence" title="Silence this alert for 2 hours?" about="No notifications are sent for it. It stays visible here." command=${["alert", "silence", alert.id, "--for", "2h"]} run=${() => silence(alert)} done="Alert silenced for 2 hours" />
    </div>
  </li>`;
}
