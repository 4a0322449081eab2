// A stack's Settings tab: its source, what is set for its services, and its deletion.

import { part } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { may } from "../../core/session.js";
import { Delete } from "../../parts/dialog.js";
import { Check } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { READ_SETTINGS } from "../../parts/stack-settings.js";
import { ComposeForm } from "../deploy/compose-form.js";
import { Build } from "./build.js";
import { StopAndRestart } from "./controls.js";
import { findRolledBackDraft } from "./drafts.js";
import { FileNote } from "./last-deploy.js";
import { Services } from "./services.js";
import { Deploys } from "./source.js";

/** @param {{stack: any}} props */
export function Settings({ stack }) {
  const { name } = stack;
  return html`
    ${stack.source
      ? may("GET /cicd/pipelines/{id}", name) && html`<${Deploys} stack=${stack} />`
      : may("POST /deploy", name) && html`<div class="source"><${FileNote} stack=${stack} /><${ComposeForm} stack=${name} draft=${findRolledBackDraft(stack)} /></div>`}
    ${may(READ_SETTINGS, name) && html`<${Build} stack=${stack} /><${Services} stack=${stack} />`}
    <${StopAndRestart} stack=${stack} />
    ${may("DELETE /apps/{app_name}", name) &&
    html`<${Panel} title="Delete the stack" actions=${html`<${DeleteStack} stack=${stack} />`}><p class="faint">Its volumes are kept, unless you choose to delete them, too.</p><//>`}
  `;
}

/** @param {{stack: any}} props */
function DeleteStack({ stack: { name, source } }) {
  const [volumes, setVolumes] = useState(false);
  return html`<${Delete} needs="DELETE /apps/{app_name}" namespace=${name} what="stack" name=${name} opened=${() => setVolumes(false)}
    about=${`All its services are stopped and removed.${source ? " It is disconnected from its repository." : ""}`} command=${["stack", "rm", name, ...(volumes ? ["--volumes"] : [])]}
    path=${`/stacks/${part(name)}`} parameters=${{ volumes: volumes || undefined, secrets: volumes || undefined }} back="stacks">
    <${Check} label="Delete its volumes and their data, too" hint="Its secrets and config files are deleted with them." value=${volumes} set=${setVolumes} />
  <//>`;
}
