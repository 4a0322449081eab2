// The actions that start a restore, and a stack's restores.

import { part, post } from "../../core/api.js";
import { exactly, kindName } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useResponse, useRows } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { Action } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { Ago, Loading, Problem, Status, prose } from "../../parts/state.js";
import { NO_TARGET, SECRET, readTarget, targetFields } from "./target.js";

/** Restores check several permissions. This operation has the one for replacing data. */
export const NEEDS = "PUT /backups/stacks/{stack_name}";
const REPLACES = "The stack stops briefly. Its code, secrets and data are replaced together, and later writes are discarded. You can undo this.";

/** @param {string} stack @param {string} operation */
const locate = (stack, operation) => `/stacks/${part(stack)}/${operation}`;

/** @param {string | undefined} point */
export const pointFlags = (point) => (point ? ["--point", point] : []);

/** @param {{of: string[]}} props */
export const Warnings = ({ of }) => of.map((text) => html`<p key=${text} class="caution" role="note">${prose(text)}</p>`);

/** The dry run of a restore. @param {{path: string, body: object}} props */
function Plan({ path, body }) {
  const { data: plan, error } = useResponse(() => post(path, { ...body, dry_run: true }), [path, JSON.stringify(body)]);
  if (!plan) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  if (plan.action === "cancel") return html`<p>The running restore is cancelled.</p>`;
  if (plan.action === "release") return html`<p class="caution" role="note">The stack starts without the data that could not be restored.</p>`;
  const changes = plan.changes.filter((/** @type {any} */ one) => one.change !== "none");
  return html`<p>${plan.only_host_paths ? "The stack stops briefly. Its code, secrets and volumes stay as they are. You can undo this." : plan.only_data ? "Its services stop briefly. Only this data is replaced. You can undo this." : REPLACES}</p>
    <ul>
      ${plan.host_paths.map((/** @type {any} */ one) => html`<li>Host path <b>${one.path}</b> on ${one.node}: data from ${exactly(plan.data_at)}</li>`)}
      ${plan.volumes.map((/** @type {any} */ volume) => html`<li>Volume <b>${volume.name}</b>: ${volume.source === "empty" ? "empty" : `data from ${exactly(volume.data_at)}`}${volume.latest_commits && ", with all archived commits"}</li>`)}
      ${changes.map((/** @type {any} */ one) => html`<li>${one.change} ${kindName(one.kind)} <b>${one.name}</b></li>`)}
    </ul>
    <${Warnings} of=${plan.warnings} />`;
}

/** Replaces a stack after showing the plan. @param {{stack: string, operation: string}} props and those of `Action` */
function Replace({ stack, operation, ...action }) {
  const path = locate(stack, operation);
  return html`<${Action} needs=${NEEDS} namespace=${stack} kind="danger" run=${() => goAfter(post(path, {}), to("backups", stack))} ...${action}><${Plan} path=${path} body=${{}} /><//>`;
}

/** @param {{stack: string, point?: string}} props */
export function Restore({ stack, point }) {
  const { values: form, field, reset } = useFields({ pull: false, images: "" });
  const pairs = form.images.split(/\s+/).filter(Boolean);
  const images = Object.fromEntries(pairs.map((/** @type {string} */ pair) => [pair.split("=")[0], pair.split("=").slice(1).join("=")]));
  const [path, body] = [locate(stack, "restores"), { point, pull: form.pull || undefined }];
  return html`<${Action} needs=${NEEDS} namespace=${stack} kind="danger" label=${point ? "Restore" : "Restore latest"} title=${`Restore ${stack}?`} opened=${() => reset()}
    command=${["backup", "restore", stack, ...pointFlags(point), ...(form.pull ? ["--pull"] : []), ...pairs.flatMap((/** @type {string} */ pair) => ["--image", pair])]}
    run=${() => goAfter(post(path, { ...body, images: pairs.length ? images : undefined }), to("backups", stack))}><${Plan} path=${path} body=${body} />
    <details><summary>If an image is no longer available</summary>
      ${field("pull", "Pull the current image of its tag")}
      ${field("images", "Other images", { type: "area", hint: "One SERVICE=IMAGE per line, such as db=postgres:17." })}
    </details>
  <//>`;
}

/** @param {{stack: string, point: string, volumes: any[]}} props `volumes`: those of the recovery point */
export function RestoreHostPath({ stack, point, volumes }) {
  const paths = volumes.map((volume) => volume.host_path).filter(Boolean);
  const { values: form, field, reset } = useFields({ all: false });
  const [path, body] = [locate(stack, "restores"), { point, host_paths: paths, only_host_paths: !form.all }];
  return paths.length > 0 && html`<${Action} needs="PUT /backups/policy" kind="danger" label="Restore host paths" title=${`Restore the host paths of ${stack}?`} opened=${() => reset()}
    command=${["backup", "restore", stack, ...pointFlags(point), ...paths.flatMap((one) => ["--host-path", one]), ...(form.all ? [] : ["--only-host-paths"])]}
    run=${() => goAfter(post(path, body), to("backups", stack))}>${field("all", "Also restore the code, secrets and volumes")}<${Plan} path=${path} body=${body} /><//>`;
}

/** @param {{stack: string}} props */
export function RollBackData({ stack }) {
  const { values: form, field, reset } = useFields({ partial: false });
  const [path, body] = [locate(stack, "rollback-data"), { partial: form.partial || undefined }];
  return html`<${Action} needs=${NEEDS} namespace=${stack} kind="danger" label="Undo deploy with data" title=${`Roll back ${stack} with its data?`} opened=${() => reset()}
    command=${["stack", "rollback", stack, "--with-data", ...(form.partial ? ["--partial"] : [])]} run=${() => goAfter(post(path, body), to("backups", stack))}>
    <${Plan} key=${form.partial} path=${path} body=${body} />
    ${field("partial", "Restore only the deploy's snapshots (partial)", { hint: "No backup is used. Volumes without a snapshot keep their current data." })}
  <//>`;
}

/** @param {{stack: string, point?: string}} props */
export function Clone({ stack, point }) {
  const { values: form, field, reset } = useFields({ name: `${stack}-staging`, outbound: false });
  const name = form.name.trim();
  return html`<${Action} needs=${NEEDS} namespace=${stack} label="Clone" title=${`Clone ${stack}`} opened=${() => reset()}
    about="The copy has the stack's data and secrets, but not its domains, published ports or git tracking. Its scheduled jobs are suspended."
    command=${["stack", "clone", stack, name, ...pointFlags(point), ...(form.outbound ? ["--allow-outbound"] : [])]}
    run=${() => goAfter(post(locate(stack, "clone"), { target: name, point, allow_outbound: form.outbound }), to("backups", name))}>
    ${field("name", "Name", { required: true })} ${field("outbound", "Allow outbound traffic", { hint: "The copy can then send mail and call other services with production credentials." })}
  <//>`;
}

export function RestoreFrom() {
  const { values: form, field, reset } = useFields({ stack: "", point: "", passphrase: "", ...NO_TARGET });
  const { target, location, flags } = readTarget(form);
  const [stack, point] = [form.stack.trim(), form.point.trim() || undefined];
  return html`<${Action} needs="PUT /backups/policy" label="Restore from another cluster" confirm="Restore" wide opened=${() => reset()} about="A stack of the same name is replaced, with its data. You can undo this."
    command=${["backup", "restore", stack || "STACK", ...pointFlags(point), "--from", location, ...flags, "--passphrase-file", "passphrase.txt"]}
    run=${() => goAfter(post(locate(stack, "restores"), { point, repository: { target, passphrase: form.passphrase } }), to("backups", stack))}>
    <div class="pair">
      ${field("stack", "Stack", { required: true })} ${field("point", "Recovery point", { hint: "Its ID, or a time such as 2026-03-01T14:00Z. Leave empty for the latest." })}
      ${targetFields(form, field, "All nodes must mount it at this path.")} ${field("passphrase", "Passphrase", { ...SECRET, required: true })}
    </div>
  <//>`;
}

/** @param {{stack: string}} props */
export function Restores({ stack }) {
  const { rows, error } = useRows(locate(stack, "restores"), { every: 2 });
  if (!rows?.length) return html`<${Problem} error=${error} />`;
  const [newest] = rows;
  const canUndo = newest.status !== "succeeded" || rows.some((row) => row.undo_until);
  const undo = html`<${Replace} stack=${stack} operation="restores/undo" label=${newest.is_final || newest.applied ? "Undo restore" : "Cancel restore"} command=${["backup", "undo", stack]} />`;
  return html`<${Panel} title="Restores" actions=${canUndo && undo}>
    <${Problem} error=${error} />
    <ul class="alerts">
      ${rows.map((row) => html`<li key=${row.number}><div>
        <p><${Status} of=${row.status} /> <b>${row.kind} ${row.number}</b> <span class="faint">of data from ${exactly(row.data_at)}, started <${Ago} at=${row.created_at} />${row.author && ` by ${row.author}`}</span></p>
        ${(row === newest || row.status === "failed") && html`<p>${prose(row.message)}</p><${Warnings} of=${row.warnings} />`}
      </div></li>`)}
    </ul>
  <//>`;
}
