// The page that visitors of a domain get in place of its app, and its maintenance.

import { part, patch } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { Action } from "../../parts/dialog.js";
import { Field } from "../../parts/form.js";

/** @param {{domain: any}} props */
export function PageActions({ domain: { name, namespace, maintenance, page } }) {
  const [text, setText] = useState("");
  const change = (/** @type {object} */ body) => patch(`/domains/${part(name)}`, body);
  const common = { needs: "PATCH /domains/{domain}", namespace };
  return html`
    <${Action} ...${common} wide label="Error page" confirm="Save" title=${`Error page of ${name}`} command=${["domain", "page", name, text.trim() ? "page.html" : "--reset"]} done="Page saved"
      about="Shown to visitors during maintenance, or while no replica is available." opened=${() => setText(page)} run=${() => change({ page: text.trim() ? text : "" })}>
      <${Field} label="HTML" type="code" value=${text} set=${setText} hint="Up to 48 KiB, with its styles. Leave empty for the built-in page." more=${{ rows: 14 }} />
    <//>
    ${maintenance
      ? html`<${Action} key="end" ...${common} label="End maintenance" kind="primary" run=${() => change({ maintenance: false })} done=${`${name} is out of maintenance`} />`
      : html`<${Action} key="begin" ...${common} label="Begin maintenance" title=${`Put ${name} into maintenance?`} command=${["domain", "maintenance", name, "on"]} done=${`${name} is in maintenance`}
          about="All visitors get its error page until you end the maintenance. Its services keep running, and you can deploy them." run=${() => change({ maintenance: true })} />`}
  `;
}
