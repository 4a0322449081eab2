// The files of a volume or a snapshot. Their contents are only ever saved, or shown as text in an editor.

import { download, get, part, readFile, sendFile, withQuery } from "../../core/api.js";
import { bytes } from "../../core/format.js";
import { html, useEffect, useState } from "../../core/html.js";
import { place, setQuery } from "../../core/router.js";
import { useStore } from "../../core/store.js";
import { actions, since } from "../../parts/columns.js";
import { Action, note } from "../../parts/dialog.js";
import { Field } from "../../parts/form.js";
import { Loading, Problem } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

const MOST_EDITED_BYTES = 1 << 20;
const WRITE = "PUT /volumes/{volume_name}/file";

/** @param {{volume: any}} props */
export function Files({ volume }) {
  const { name, namespace } = volume;
  const names = (useStore(place).query.get("directory") ?? "").split("/").filter(Boolean);
  const directory = `/${names.join("/")}`;
  const [{ data, error }, setListing] = useState(/** @type {{data?: any, error: Error | null}} */ ({ error: null }));
  const [changes, setChanges] = useState(0);
  useEffect(() => {
    let isCurrent = true;
    get(`/volumes/${part(name)}/files`, { namespace, directory }).then(
      (found) => isCurrent && setListing({ data: found, error: null }),
      (problem) => isCurrent && setListing({ error: problem }),
    );
    return () => (isCurrent = false);
  }, [name, namespace, directory, changes]);
  const listed = data?.path === directory ? data : undefined;
  const locate = (/** @type {string} */ file, version = "") => withQuery(`/volumes/${part(name)}/file`, { namespace, path: `/${[...names, file].join("/")}`, version });
  const write = async (/** @type {string} */ file, /** @type {string} */ version, /** @type {Blob} */ content) => {
    try {
      note((await sendFile("PUT", locate(file, version), content)).message);
    } finally {
      setChanges((/** @type {number} */ count) => count + 1);
    }
  };
  const enter = (/** @type {string[]} */ parts, /** @type {string} */ label) => html`<button type="button" class="turn" onClick=${() => setQuery({ directory: parts.join("/") })}>${label}</button>`;
  const columns = [
    { title: "Name", value: (/** @type {any} */ one) => one.name, show: (/** @type {any} */ one) => (one.type === "directory" ? enter([...names, one.name], `${one.name}/`) : one.type === "link" ? `${one.name} → ${one.target}` : one.name) },
    { title: "Size", value: (/** @type {any} */ one) => one.size, show: (/** @type {any} */ one) => one.type === "file" && bytes(one.size), number: true },
    since("Changed", "modified_at"),
    actions(
      (one) =>
        one.type === "file" &&
        html`${one.size <= MOST_EDITED_BYTES && !volume.snapshot && html`<${Edit} file=${one} namespace=${namespace} path=${locate(one.name)} write=${write} />`}
          <${Action} needs="GET /volumes/{volume_name}/file" namespace=${namespace} label="Download" run=${() => download(locate(one.name), one.name)} />`,
    ),
  ];
  return html`
    <nav class="trail" aria-label="Directory">${enter([], name)}${names.map((one, at) => html`<span key=${at}>/ ${enter(names.slice(0, at + 1), one)}</span>`)}
      ${listed && !volume.snapshot && html`<${Upload} namespace=${namespace} present=${listed.files} write=${write} />`}
    </nav>
    <${Table} key=${directory} label="files" rows=${listed?.files} error=${error} columns=${columns} id=${(/** @type {any} */ one) => one.name} empty=${html`<p class="nothing">This directory is empty.</p>`} />
    ${listed && listed.total > listed.files.length && html`<p class="faint">These are the first ${listed.files.length.toLocaleString()} of ${listed.total.toLocaleString()}.</p>`}
  `;
}

/** @typedef {(file: string, version: string, content: Blob) => Promise<void>} Write */

/** @param {{namespace: string, present: any[], write: Write}} props */
function Upload({ namespace, present, write }) {
  const [file, setFile] = useState(/** @type {File | null} */ (null));
  const known = present.find((one) => one.name === file?.name);
  const run = async () => {
    if (!file) throw new Error("Choose a file.");
    await write(file.name, known?.version ?? "none", file);
  };
  return html`<${Action} needs=${WRITE} namespace=${namespace} label="Upload" title="Upload a file" confirm=${known ? "Replace" : "Upload"} opened=${() => setFile(null)} run=${run}>
    <div class="field"><label for="uploaded-file">File</label><input id="uploaded-file" type="file" onChange=${(/** @type {any} */ event) => setFile(event.target.files[0] ?? null)} /></div>
    ${known && html`<p class="caution">This replaces the existing ${known.name} (${bytes(known.size)}).</p>`}
  <//>`;
}

/** A text area has only line feeds, so a file gets its carriage returns back. @param {{file: any, namespace: string, path: string, write: Write}} props */
function Edit({ file, namespace, path, write }) {
  const [opened, setOpened] = useState(/** @type {{version: string, ending: string} | Error | null} */ (null));
  const [text, setText] = useState("");
  const open = async () => {
    setOpened(null);
    try {
      const found = decode(await (await readFile(path)).arrayBuffer());
      setText(found.replaceAll("\r\n", "\n"));
      setOpened({ version: file.version, ending: found.includes("\r\n") ? "\r\n" : "\n" });
    } catch (problem) {
      setOpened(/** @type {Error} */ (problem));
    }
  };
  const save = async () => {
    if (!opened || opened instanceof Error) throw new Error("The file is not open.");
    await write(file.name, opened.version, new Blob([text.replaceAll("\n", opened.ending)]));
  };
  return html`<${Action} wide needs=${WRITE} namespace=${namespace} label="Edit" title=${file.name} opened=${open} run=${save}>
    ${!opened ? html`<${Loading} />` : opened instanceof Error ? html`<${Problem} error=${opened} />` : html`<${Field} label="Contents" type="code" value=${text} set=${setText} more=${{ rows: 20 }} />`}
  <//>`;
}

/** Throws an Error for a file that an editor would damage. @param {ArrayBuffer} content */
function decode(content) {
  const refusal = new Error("This file is not UTF-8 text with consistent line endings. Download it, and upload the changed file.");
  let text;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(content);
  } catch {
    throw refusal;
  }
  if (/\0|\r(?!\n)/.test(text) || (text.includes("\r\n") && /(?<!\r)\n/.test(text))) throw refusal;
  return text;
}
