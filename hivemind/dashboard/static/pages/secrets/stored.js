// One secret or config file: its versions and users, and new contents.

import { get, part, put } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useLive, useRows } from "../../core/live.js";
import { useNamespace } from "../../core/router.js";
import { may } from "../../core/session.js";
import { AppLinks } from "../../parts/apps.js";
import { since } from "../../parts/columns.js";
import { inNamespace } from "../../parts/command.js";
import { Action, Delete } from "../../parts/dialog.js";
import { Field } from "../../parts/form.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { replace } from "../../parts/spec.js";
import { Ago, Problem } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** @type {import("../../parts/table.js").Column[]} */
const VERSIONS = [
  { title: "Version", value: (one) => one.version },
  { title: "In use", value: (one) => (one.in_use ? "yes" : "no") },
  since("Made", "created_at"),
  { title: "By", value: (one) => one.created_by },
];

/** @param {{kind: typeof import("../secrets.js").SECRETS, name: string}} props */
export function Stored({ kind, name }) {
  const namespace = useNamespace();
  const where = inNamespace(namespace);
  const secret = kind.page === "secrets";
  const path = `${kind.path}/${part(name)}`;
  const query = `?namespace=${part(namespace)}`;
  const { data, error } = useLive(path + query);
  const versions = useRows(`${path}/versions${query}`);
  const readable = !secret && may("GET /config-files/{config_file_name}/content", namespace);
  const content = useLive(readable ? `${path}/content${query}` : null);
  const [known, setKnown] = useState("");
  const [text, setText] = useState("");
  const [file, setFile] = useState(/** @type {any} */ (null));
  const up = /** @type {[string, string][]} */ ([[secret ? "Secrets" : "Config files", kind.page]]);
  if (!data) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const shown = content.data?.encoding === "text" ? content.data.content : "";
  const save = () => {
    const body = { [kind.field]: file?.text ?? text, encoding: file?.encoding ?? "text" };
    return readable ? replace(path + query, body, known, async () => (await get(`${path}/content${query}`)).content) : put(path + query, body);
  };
  const actions = html`
    <${Action} needs=${kind.change} disabled=${readable && !content.data} namespace=${namespace} label=${secret ? "Replace" : "Edit"} kind="primary" title=${`${secret ? "New value" : "New contents"} of ${name}`} wide=${!secret} command=${[kind.command, "update", name, "FILE", ...where]}
      about=${data.used_by.length > 0 ? `${data.used_by.join(", ")} ${data.used_by.length === 1 ? "gets" : "get"} it by replacing their containers.` : null}
      opened=${() => {
        setKnown(content.data?.content);
        setText(shown);
        setFile(null);
      }}
      run=${save} done=${`${name} updated`}>
      ${!file && html`<${Field} label=${kind.contents} type=${secret ? "area" : "code"} value=${text} set=${setText} required more=${{ rows: secret ? 3 : 20, autofocus: true }} />`} <${FileField} file=${file} set=${setFile} line=${secret} />
    <//>
    <${Delete} needs=${kind.remove} namespace=${namespace} name=${name} command=${[kind.command, "rm", name, ...where]}
      about=${data.used_by.length ? `${data.used_by.join(", ")} ${data.used_by.length === 1 ? "uses" : "use"} it.` : "All its versions are deleted."}
      path=${path + query} back=${kind.page} />
  `;
  return html`<${Page} title=${name} up=${up} actions=${actions} about=${data.description || null} command=${[kind.command, "info", name, ...where]}>
    <${Problem} error=${error ?? content.error} />
    <${Panel} title="General">
      <${Facts} rows=${[
        ["Login to", data.host],
        ["User name", data.username],
        ["Version", data.version],
        ["Used by", data.used_by.length ? html`<${AppLinks} names=${data.used_by} namespace=${namespace} />` : "no service or job"],
        ["Changed", html`<${Ago} at=${data.updated_at} /> by ${data.updated_by}`],
        ["Last used", data.last_accessed && html`<${Ago} at=${data.last_accessed} />`],
        ["Labels", Object.entries(data.labels).map(([label, value]) => `${label}=${value}`).join(", ")],
      ]} />
    <//>
    ${content.data && html`<${Panel} title="Contents">${content.data.encoding === "text" ? html`<pre tabindex="0">${shown}</pre>` : html`<p class="nothing">This is a binary file.</p>`}<//>`}
    <${Panel} title="Versions"><${Table} plain label="versions" rows=${versions.rows} error=${versions.error} columns=${VERSIONS} id=${(/** @type {any} */ one) => String(one.version)} /><//>
  <//>`;
}

/**
 * A file in place of typed text. Contents that are not text are sent in base64.
 * @param {{file: {name: string, text: string, encoding: string} | null, set: (file: any) => void, line?: boolean}} props
 *   `line`: the newline at the end of a single line does not belong to it, as for `hivemind secret create`
 */
export function FileField({ file, set, line = false }) {
  const read = async (/** @type {any} */ event) => {
    const [chosen] = event.target.files;
    if (!chosen) return set(null);
    const data = new Uint8Array(await chosen.arrayBuffer());
    try {
      const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data);
      set({ name: chosen.name, text: line ? text.replace(/^([^\r\n]*)\r?\n$/, "$1") : text, encoding: "text" });
    } catch {
      set({ name: chosen.name, text: btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join("")), encoding: "base64" });
    }
  };
  return html`<p class="from-file">
    ${file && html`<span>${file.name}</span><button type="button" class="button" onClick=${() => set(null)}>Enter text</button>`}
    <label class="button">${file ? "Choose another file" : "Upload a file"}<input type="file" class="unseen" onChange=${read} /></label>
  </p>`;
}
