// The previews of a stack's pull requests, and their settings.

import { del, part, put } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { to } from "../../core/router.js";
import { Action } from "../../parts/dialog.js";
import { Check, Field } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { Empty, Status } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @type {Record<string, string>} */
const TONES = { deployed: "good", failed: "bad", ended: "quiet" };

/** @param {string} stack @returns {import("../../parts/table.js").Column[]} */
const makeColumns = (stack) => [
  { title: "Request", wraps: true, value: (row) => row.number, show: (row) => `#${row.number} ${row.title}${row.fork ? " (fork)" : ""}` },
  { title: "Status", value: (row) => row.status, show: (row) => html`<${Status} of=${row.status} tone=${TONES[row.status]} />` },
  { title: "Stack", value: (row) => row.name, show: (row) => (row.run_id ? html`<a href=${to("stacks", row.name)}>${row.name}</a>` : "–") },
  { title: "Commit", value: (row) => row.commit_hash.slice(0, 8) },
  {
    title: "Addresses",
    wraps: true,
    value: (row) => row.urls.join(" "),
    show: (row) => row.urls.map((/** @type {string} */ url) => html`<div key=${url}><a href=${url} target="_blank" rel="noreferrer">${url}</a></div>`),
  },
  { title: "Message", wraps: true, value: (row) => row.message.split("\n")[0] },
  { title: "", value: () => "", show: (row) => row.expires_at !== null && html`<${End} stack=${stack} row=${row} />` },
];

/** @param {{stack: string, row: any}} props */
const End = ({ stack, row }) => html`<${Action} needs="DELETE /apps/{app_name}" namespace=${stack} label="End" kind="danger" title=${`End preview ${row.name}?`}
  about="Its services and volumes are deleted. The pull request's next commit recreates it."
  command=${["stack", "previews", "rm", stack, String(row.number)]} done="Preview ended" run=${() => del(`/stacks/${part(stack)}/previews/${row.number}`)} />`;

/** @param {{name: string}} props */
export function Previews({ name }) {
  const path = `/cicd/pipelines/${part(name)}?namespace=${part(name)}`;
  const { data: pipeline } = useLive(path);
  const { rows, error } = useRows(`/stacks/${part(name)}/previews`, { every: 3 });
  const settings = pipeline?.stack_config.previews;
  const save = (/** @type {unknown} */ previews) => put(path, { ...pipeline, stack_config: { ...pipeline.stack_config, previews } });
  const actions =
    pipeline &&
    html`<${Settings} name=${name} settings=${settings} save=${save} />
      ${settings &&
      html`<${Action} needs="PUT /cicd/pipelines/{id}" namespace=${name} label="Turn off" kind="danger" title="Turn previews off?"
        about="All previews are deleted with their volumes." command=${["stack", "previews", "disable", name]} done="Previews turned off" run=${() => save(null)} />`}`;
  const empty = settings
    ? html`<${Empty} title="No previews yet."><p>The repository's webhook must send pull requests.</p><//>`
    : html`<${Empty} title="Previews are off."><p>With previews, each pull request gets a copy of the stack at its own URL.</p><//>`;
  return html`<${Panel} title="Previews of pull requests" actions=${actions}>
    <${Table} label="previews" rows=${rows} error=${error} columns=${makeColumns(name)} id=${(/** @type {any} */ row) => row.name} empty=${empty} />
  <//>`;
}

/** @param {{name: string, settings: any, save: (previews: unknown) => Promise<unknown>}} props */
function Settings({ name, settings, save }) {
  const read = () => ({ domain: settings?.domain ?? "", limit: String(settings?.limit ?? 5), lifetime: String(settings?.lifetime ?? "7d"), forks: settings?.forks ?? false });
  const [form, setForm] = useState(read);
  const set = (/** @type {string} */ field) => (/** @type {unknown} */ value) => setForm({ ...form, [field]: value });
  const command = ["stack", "previews", "enable", name, "--domain", form.domain, "--limit", form.limit, "--lifetime", form.lifetime, form.forks ? "--forks" : "--no-forks"];
  return html`<${Action} needs="PUT /cicd/pipelines/{id}" namespace=${name} label=${settings ? "Settings" : "Turn on"} title="Previews" command=${command} done="Settings saved"
    about="When a preview ends, its volumes are deleted, too." opened=${() => setForm(read())}
    run=${() => save({ ...settings, ...form, domain: form.domain.trim(), limit: Number(form.limit) })}>
    <${Field} label="Domain" value=${form.domain} set=${set("domain")} required hint=${`Request 7 gets ${name}-pr-7 below it.`} more=${{ placeholder: "preview.example.com" }} />
    <${Field} label="Limit" type="number" value=${form.limit} set=${set("limit")} required hint="Additional previews are queued." more=${{ min: 1 }} />
    <${Field} label="Lifetime" value=${form.lifetime} set=${set("lifetime")} required hint="Counted from the pull request's latest commit." />
    <${Check} label="Requests from forks get previews, too" value=${form.forks} set=${set("forks")} />
  <//>`;
}
