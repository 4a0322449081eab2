// Certificates of domains: those that the cluster obtains, and own ones.

import { part, post, put } from "../core/api.js";
import { html, useState } from "../core/html.js";
import { useLive, useRows } from "../core/live.js";
import { goAfter, to, useNamespace } from "../core/router.js";
import { may } from "../core/session.js";
import { NAMESPACE, since, status } from "../parts/columns.js";
import { inNamespace } from "../parts/command.js";
import { Action, Delete } from "../parts/dialog.js";
import { Field, useFields } from "../parts/form.js";
import { Facts, Page, Panel, Waiting } from "../parts/page.js";
import { Ago, Empty, Problem, Status } from "../parts/state.js";
import { Table } from "../parts/table.js";

/** @type {import("../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Certificate", value: (one) => one.name, width: "20%" },
  status("Status", "status", "reason"),
  { title: "Domains", value: (one) => one.domains.join(", ") },
  { title: "Issuer", value: (one) => one.issuer || one.source },
  since("Expires", "expires_at"),
  { ...since("Renewal", "renews_at"), wide: true },
  NAMESPACE,
];

/** @param {{path: string[]}} props */
export const Certificates = ({ path: [name] }) => (name ? html`<${Certificate} key=${name} name=${name} />` : html`<${List} />`);

/** The tabs that domains and certificates share. @param {boolean} certificates */
export const tabs = (certificates) => [
  { name: "Domains", href: "domains", here: !certificates },
  ...(may("GET /certificates") ? [{ name: "Certificates", href: "certificates", here: certificates }] : []),
];

function List() {
  const { rows, error } = useRows("/certificates");
  return html`<${Page} title="Certificates" tabs=${tabs(true)} actions=${html`<${Upload} />`} command=${["certificate", "ls"]}>
    <${Table} label="certificates" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => `${one.namespace}/${one.name}`}
      href=${(/** @type {any} */ one) => to("certificates", one.name, "", one.namespace)} filters=${{ Status: (/** @type {any} */ one) => one.status, Namespace: (/** @type {any} */ one) => one.namespace }}
      empty=${html`<${Empty} title="No certificates yet."><p>The cluster obtains one for each domain of a service, or you upload your own.</p><//>`} />
  <//>`;
}

/** @param {{label: string, value: string, set: (value: string) => void, hint: string, required?: boolean}} props */
const Pem = (props) => html`<${Field} type="area" more=${{ rows: 6, placeholder: "-----BEGIN …" }} ...${props} />`;

function Upload() {
  const { values: form, field, reset } = useFields({ name: "", namespace: "default", certificate: "", key: "" });
  const pem = { type: "area", more: { rows: 6, placeholder: "-----BEGIN …" } };
  const save = async () => {
    const [name, namespace] = [form.name.trim(), form.namespace.trim()];
    await goAfter(post("/certificates", { name, namespace, certificate: form.certificate, key: form.key }), to("certificates", name, "", namespace));
  };
  return html`<${Action} needs="POST /certificates" label="Upload a certificate" kind="primary" icon="deploy" wide command=${["certificate", "add", form.name || "NAME", "fullchain.pem", "privkey.pem", ...inNamespace(form.namespace)]}
    about="It is used for every domain that it covers." opened=${() => reset()} run=${save}>
    <div class="pair">${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("namespace", "Namespace", { required: true })}</div>
    ${field("certificate", "Certificate", { ...pem, required: true, hint: "In PEM format, including intermediate certificates." })} ${field("key", "Private key", { ...pem, hint: "In PEM format, without a passphrase. It is stored encrypted and not shown again." })}
  <//>`;
}

/** @param {{name: string}} props */
function Certificate({ name }) {
  const namespace = useNamespace();
  const where = inNamespace(namespace);
  const path = `/certificates/${part(name)}`;
  const query = `?namespace=${part(namespace)}`;
  const { data, error } = useLive(path + query);
  const [chain, setChain] = useState("");
  const [key, setKey] = useState("");
  const up = /** @type {[string, string][]} */ ([["Certificates", "certificates"]]);
  if (!data) return html`<${Waiting} title=${name} up=${up} error=${error} />`;
  const uploaded = data.source === "uploaded";
  const opened = () => {
    setChain("");
    setKey("");
  };
  const actions = html`
    ${uploaded
      ? html`<${Action} needs="PUT /certificates/{certificate_name}" namespace=${namespace} label="Replace" kind="primary" title=${`Replace ${name}`} wide command=${["certificate", "update", name, "fullchain.pem", "privkey.pem", ...where]}
          opened=${opened} run=${() => put(path + query, { certificate: chain, key })} done=${`${name} replaced`}>
          <${Pem} label="Certificate" value=${chain} set=${setChain} hint="In PEM format, including intermediate certificates." required /> <${Pem} label="Private key" value=${key} set=${setKey} hint="In PEM format, without a passphrase." />
        <//>`
      : html`<${Action} needs="POST /certificates/{certificate_name}/renew" namespace=${namespace} label=${data.expires_at ? "Renew now" : "Try again"} kind="primary" run=${() => post(`${path}/renew${query}`)} done="New certificate requested" />`}
    <${Delete} needs="DELETE /certificates/{certificate_name}" namespace=${namespace} name=${name} command=${["certificate", "rm", name, ...where]}
      about=${uploaded ? "The cluster obtains new certificates for the domains that it covered." : "A new one is obtained if a service still has the domain."}
      path=${path + query} back="certificates" />
  `;
  return html`<${Page} title=${name} up=${up} actions=${actions} state=${html`<${Status} of=${data.status} />`} command=${["certificate", "info", name, ...where]}>
    <${Problem} error=${error} />
    ${data.reason && html`<${Panel} title=${data.status === "valid" ? "Note" : data.expires_at ? "Problem" : "Why there is no certificate yet"} kind="warns"><p>${data.reason}</p><//>`}
    <${Panel} title="General">
      <${Facts} rows=${[
        ["Domains", data.domains.map((/** @type {string} */ domain) => (domain.startsWith("*") ? `${domain} ` : html`<a key=${domain} href=${`https://${domain}/`} target="_blank" rel="noreferrer">${domain}</a> `))],
        ["Source", data.source],
        ["Issuer", data.issuer],
        ["Expires", data.expires_at && html`<${Ago} at=${data.expires_at} />`],
        [data.expires_at ? "Renewal" : "Next attempt", data.renews_at && html`<${Ago} at=${data.renews_at} />`],
        ["Updated", html`<${Ago} at=${data.updated_at} />`],
      ]} />
    <//>
    ${data.chain && html`<${Panel} title="Certificate"><pre tabindex="0">${data.chain}</pre><//>`}
  <//>`;
}
