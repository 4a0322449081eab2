// The templates of the catalogue, the stacks from them, and their sources. All texts of templates are strangers'.

import { del, part, put } from "../core/api.js";
import { html } from "../core/html.js";
import { useLive } from "../core/live.js";
import { to } from "../core/router.js";
import { since } from "../parts/columns.js";
import { Action } from "../parts/dialog.js";
import { useFields } from "../parts/form.js";
import { TabbedPage } from "../parts/page.js";
import { Empty, Status, prose } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { Logo } from "./catalog/logo.js";
import { Template } from "./catalog/template.js";
import { Images, Upgrade, imageState } from "./catalog/upgrade.js";

/** Templates change only when somebody updates a source. */
const SELDOM = { every: 300 };

/** @param {string} id such as "coolify/ghost" */
const pageOf = (id) => to("catalog", "templates", id);

/** @param {{of?: string[]}} props */
const Warnings = ({ of = [] }) => of.map((warning) => html`<p key=${warning} class="warning">${prose(warning)}</p>`);

/** @type {import("../parts/table.js").Column[]} */
const TEMPLATES = [
  { title: "Template", value: (one) => one.name, show: (one) => html`<${Logo} of=${one} />${one.name}`, width: "24%" },
  { title: "Description", wraps: true, value: (one) => `${one.description} ${one.title} ${one.tags.join(" ")}`, show: (one) => one.problem || one.description, width: "50%" },
  { title: "Category", wide: true, value: (one) => one.category },
  { title: "Source", value: (one) => one.source },
];

export function Templates() {
  const { data, error } = useLive("/catalog/templates", SELDOM);
  // Hundreds of categories have one or two apps, which the search finds.
  const common = new Set(Object.keys(data?.categories ?? {}).slice(0, 30));
  const filters = { Category: (/** @type {any} */ one) => (common.has(one.category) ? one.category : "other"), Source: (/** @type {any} */ one) => one.source };
  return html`<${Warnings} of=${data?.warnings} />
    <${Table} label="templates" ranked rows=${data?.templates} error=${error} columns=${TEMPLATES} filters=${filters} id=${(/** @type {any} */ one) => one.id} href=${(/** @type {any} */ one) => pageOf(one.id)}
      empty=${html`<${Empty} title="No templates."><p>They come from the <a href="catalog/sources">sources</a>.</p><//>`} />`;
}

/** @param {any} stack */
const stateOf = (stack) => (stack.is_outdated === null ? "in no source" : stack.is_outdated ? "update available" : "up to date");

/** @type {import("../parts/table.js").Column[]} */
const INSTALLED = [
  { title: "Stack", value: (one) => one.name },
  { title: "Template", value: stateOf, show: (one) => html`<${Status} of=${stateOf(one)} why=${one.template} tone=${one.is_outdated ? "busy" : one.is_outdated === null ? "off" : "good"} />` },
  { title: "Images", value: imageState, show: (one) => html`<${Images} stack=${one} />` },
  { title: "Domain", wide: true, value: (one) => one.domain },
  { title: "", small: true, value: () => "", show: (one) => html`<${Upgrade} stack=${one} />`, width: "130px" },
];

function Installed() {
  const { data, error } = useLive("/catalog/installed", { every: 30 });
  const href = (/** @type {any} */ one) => (one.is_outdated === null ? to("stacks", one.name) : `${pageOf(one.template)}?stack=${part(one.name)}`);
  return html`<${Warnings} of=${data?.warnings} />
    <${Table} label="stacks" rows=${data?.stacks} error=${error} columns=${INSTALLED} id=${(/** @type {any} */ one) => one.name} href=${href}
      empty=${html`<${Empty} title="No templates are installed yet." />`} />`;
}

/** @param {{source: any}} props */
function SourceActions({ source: { name, url } }) {
  const path = `/catalog/sources/${part(name)}`;
  return html`<div class="actions">
    ${url && html`<${Action} needs="PUT /catalog/sources/{source_name}" label="Update" run=${() => put(path, {})} done=${`Source ${name} is up to date.`} />`}
    <${Action} needs="DELETE /catalog/sources/{source_name}" label="Remove" kind="danger" title=${`Remove ${name}`} about="Stacks installed from it are kept."
      command=${["catalog", "source", "rm", name]} run=${() => del(path)} done=${`Source ${name} is removed.`} />
  </div>`;
}

/** @type {import("../parts/table.js").Column[]} */
const SOURCES = [
  { title: "Source", value: (one) => one.name },
  { title: "Repository", value: (one) => one.url || "a folder", width: "30%" },
  { title: "Commit", wide: true, value: (one) => one.commit.slice(0, 7) },
  { title: "Licence", wide: true, value: (one) => one.licence },
  since("Read", "read_at"),
  { title: "Actions", value: () => "", show: (one) => html`<${SourceActions} source=${one} />`, width: "200px" },
];

function Sources() {
  const { data, error } = useLive("/catalog/sources", { every: 10 });
  return html`<${Table} label="sources" plain rows=${data?.sources} error=${error} columns=${SOURCES} id=${(/** @type {any} */ one) => one.name} empty=${html`<${Empty} title="No sources." />`} />`;
}

function AddSource() {
  const { values, field, reset } = useFields({ name: "", url: "", branch: "", repository_secret: "" });
  const { name, ...body } = values;
  return html`<${Action} needs="PUT /catalog/sources/{source_name}" label="New source" icon="deploy" kind="primary" opened=${reset} done="The source is added."
    command=${["catalog", "source", "add", name || "NAME", body.url || "URL"]} run=${() => put(`/catalog/sources/${part(name.trim())}`, body)}>
    ${field("name", "Name", { required: true })}
    ${field("url", "Repository", { required: true, hint: "Its https:// URL. Templates must be in Coolify or Dokploy format." })}
    ${field("branch", "Branch", { hint: "Leave empty for the repository's default branch." })}
    ${field("repository_secret", "Credentials secret", { hint: "For a private repository." })}
  <//>`;
}

/** @type {import("../parts/page.js").Tab[]} */
const TABS = [
  { path: "", name: "Templates", needs: "GET /catalog/templates", show: Templates, command: ["catalog", "search"] },
  { path: "installed", name: "Installed", needs: "GET /catalog/installed", show: Installed, command: ["catalog", "ls"] },
  { path: "sources", name: "Sources", needs: "GET /catalog/sources", show: Sources, add: AddSource, command: ["catalog", "source", "ls"] },
];

/** @param {{path: string[]}} props */
export const Catalog = ({ path }) =>
  path[0] === "templates" && path[2]
    ? html`<${Template} key=${path.join("/")} source=${path[1]} name=${path[2]} />`
    : html`<${TabbedPage} title="Catalogue" page="catalog" tabs=${TABS} open=${path[0]} />`;
