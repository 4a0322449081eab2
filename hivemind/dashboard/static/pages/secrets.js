// The secrets, whose values cannot be read, and the config files.

import { post } from "../core/api.js";
import { html, useState } from "../core/html.js";
import { useRows } from "../core/live.js";
import { goAfter, to } from "../core/router.js";
import { may } from "../core/session.js";
import { NAMESPACE, since } from "../parts/columns.js";
import { inNamespace } from "../parts/command.js";
import { Action } from "../parts/dialog.js";
import { useFields } from "../parts/form.js";
import { Page } from "../parts/page.js";
import { Empty } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { NewDeployKey } from "./secrets/deploy-key.js";
import { FileField, Stored } from "./secrets/stored.js";

/** Secrets and config files differ in little. */
export const SECRETS = {
  page: "secrets", path: "/security/secrets", create: "/security/secrets/create", one: "GET /security/secrets/{secret_name}", change: "PUT /security/secrets/{secret_name}", remove: "DELETE /security/secrets/{secret_name}",
  noun: "secret", title: "Secret", command: "secret", field: "value", contents: "Value",
};
export const CONFIGS = {
  page: "configs", path: "/config-files", create: "/config-files", one: "GET /config-files/{config_file_name}", change: "PUT /config-files/{config_file_name}", remove: "DELETE /config-files/{config_file_name}",
  noun: "config file", title: "Config file", command: "config-file", field: "content", contents: "Contents",
};

/** @param {{path: string[]}} props */
export const Secrets = ({ path: [name] }) => (name ? html`<${Stored} key=${name} kind=${SECRETS} name=${name} />` : html`<${List} kind=${SECRETS} />`);
/** @param {{path: string[]}} props */
export const Configs = ({ path: [name] }) => (name ? html`<${Stored} key=${name} kind=${CONFIGS} name=${name} />` : html`<${List} kind=${CONFIGS} />`);

/** @param {{kind: typeof SECRETS}} props */
function List({ kind }) {
  const { rows, error } = useRows(kind.path);
  const secret = kind === SECRETS;
  const tabs = [
    ...(may("GET /security/secrets") ? [{ name: "Secrets", href: "secrets", here: secret }] : []),
    ...(may("GET /config-files") ? [{ name: "Config files", href: "configs", here: !secret }] : []),
  ];
  /** @type {import("../parts/table.js").Column[]} */
  const columns = [
    { title: kind.title, value: (one) => one.name, width: "26%" },
    { title: "Description", value: (one) => (one.type === "registry" ? `credentials for ${one.host}` : one.description) },
    { title: "Version", value: (one) => one.version, number: true },
    NAMESPACE,
    since("Updated", "updated_at"),
    { title: "Updated by", value: (one) => one.updated_by },
    ...(secret ? [since("Last used", "last_accessed")] : []),
  ];
  return html`<${Page} title=${secret ? "Secrets" : "Config files"} tabs=${tabs} actions=${html`${secret && html`<${NewDeployKey} />`}<${New} kind=${kind} />`} command=${[kind.command, "ls"]}>
    <${Table} sorted label=${`${kind.noun}s`} rows=${rows} error=${error} columns=${columns} id=${(/** @type {any} */ one) => `${one.namespace}/${one.name}`}
      href=${(/** @type {any} */ one) => to(kind.page, one.name, "", one.namespace)} filters=${{ Namespace: (/** @type {any} */ one) => one.namespace }}
      empty=${html`<${Empty} title=${`No ${kind.noun}s yet.`}>
        <p>${secret ? "Containers get passwords and keys as files or variables. The cluster stores them encrypted and never shows their values." : "Config files are mounted into containers, and are the same in all replicas."}</p>
      <//>`} />
  <//>`;
}

const FIRST = { name: "", namespace: "default", description: "", text: "", registry: false, host: "", username: "" };

/** @param {{kind: typeof SECRETS}} props */
function New({ kind }) {
  const { values: form, field, reset } = useFields(FIRST);
  const [file, setFile] = useState(/** @type {any} */ (null));
  const secret = kind === SECRETS;
  const login = secret && form.registry;
  const command = [
    ...[kind.command, "create", form.name || "NAME", "FILE"],
    ...(login ? ["--host", form.host || "HOST", ...(form.username ? ["--username", form.username] : [])] : []),
    ...(form.description ? ["--description", form.description] : []),
    ...inNamespace(form.namespace),
  ];
  const create = async () => {
    const [name, namespace] = [form.name.trim(), form.namespace.trim()];
    const contents = file ?? { text: form.text, encoding: "text" };
    const spec = {
      ...{ name, namespace, description: form.description, [kind.field]: contents.text, encoding: contents.encoding },
      ...(login && { type: "registry", host: form.host.trim(), ...(form.username && { username: form.username.trim() }) }),
    };
    await goAfter(post(kind.create, spec), to(kind.page, name, "", namespace));
  };
  const opened = () => {
    reset();
    setFile(null);
  };
  return html`<${Action} needs=${`POST ${kind.create}`} label=${`New ${kind.noun}`} icon="deploy" kind="primary" command=${command} opened=${opened} run=${create}>
    ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("namespace", "Namespace", { required: true })}
    ${secret && field("registry", "Credentials for an image registry")}
    ${login && html`${field("host", "Registry", { required: true, hint: "Such as ghcr.io." })} ${field("username", "User name")}`}
    ${!file && field("text", login ? "Password or token" : kind.contents, { type: login ? "password" : secret ? "area" : "code", required: true, more: login ? { autocomplete: "new-password" } : { rows: secret ? 3 : 10 } })}
    <${FileField} file=${file} set=${setFile} line=${secret} /> ${field("description", "Description")}
  <//>`;
}
