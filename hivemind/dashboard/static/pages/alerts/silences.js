// Silences: receivers hear of no new alerts of a kind, or about a subject, until a time.

import { del, part, post } from "../../core/api.js";
import { words } from "../../core/format.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { actions, since } from "../../parts/columns.js";
import { Action } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";
import { REMEDIES } from "../../parts/alerts.js";
import { Empty } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Silence", value: (one) => one.name },
  { title: "Alerts", value: (one) => one.kind ?? "all" },
  { title: "Resource", value: (one) => one.subject || "everything" },
  since("Ends", "until"),
  { title: "Reason", value: (one) => one.reason },
  actions((one) => html`<${Action} needs="DELETE /silences/{silence_name}" label="Expire" run=${() => del(`/silences/${part(one.name)}`)} done="Silence expired" />`),
];

const FIRST = { kind: "", subject: "", hours: "2", reason: "" };

export function NewSilence() {
  const { values: form, field, reset } = useFields(FIRST);
  const save = () => {
    const until = new Date(Date.now() + Number(form.hours) * 3600000).toISOString();
    const name = `${form.kind || form.subject || "all"}-${until.slice(0, 16)}`.toLowerCase().replace(/[^a-z0-9.-]+/g, "-");
    return post("/silences", { name, until, subject: form.subject.trim(), reason: form.reason, ...(form.kind && { kind: form.kind }) });
  };
  const kinds = Object.keys(REMEDIES).sort();
  return html`<${Action} needs="POST /silences" label="New silence" kind="primary" icon="deploy" command=${["silence", "create", "--file", "silence.yaml"]} opened=${() => reset()} run=${save} done="Silence created"
    about="Mutes notifications during planned work. The alerts stay visible here.">
    ${field("kind", "Alerts", { type: "choice", options: [["", "all"], ...kinds.map((kind) => [kind, words(kind.replaceAll("-", " "))])] })}
    ${field("subject", "Resource", { hint: "The name of a node, a service or a schedule, such as node-3." })} ${field("hours", "Duration (hours)", { type: "number", required: true, more: { min: 0.1, step: "any" } })}
    ${field("reason", "Reason")}
  <//>`;
}

export function Silences() {
  const { rows, error } = useRows("/silences");
  return html`<${Table} label="silences" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => one.name}
    empty=${html`<${Empty} title="No silences."><p>A silence mutes notifications while you work on the cluster.</p><//>`} />`;
}
