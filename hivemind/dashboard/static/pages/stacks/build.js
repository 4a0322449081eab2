// The build settings of a stack without a compose file.

import { part, patch, post } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { may } from "../../core/session.js";
import { buildCommand, describeBuild, isGenerated, useBuild } from "../../parts/build-settings.js";
import { Action } from "../../parts/dialog.js";
import { Check } from "../../parts/form.js";
import { Facts, Panel } from "../../parts/page.js";
import { EDIT_SETTINGS, settingsPath } from "../../parts/stack-settings.js";

/** @param {{stack: any}} props */
export function Build({ stack }) {
  const { name, source } = stack;
  // The panel of the services shows an error of the same request.
  const { data } = useLive(settingsPath(name), { every: 5 });
  const form = useBuild();
  const [deploys, setDeploys] = useState(true);
  if (!data || !(source || isGenerated(stack, data) || Object.keys(data.build).length)) return null;
  const mayDeploy = Boolean(source) && may("POST /cicd/pipelines/{id}/trigger", name);
  const save = async () => {
    const saved = Object.keys(form.edited).length ? await patch(settingsPath(name), { build: form.edited }) : null;
    return mayDeploy && deploys ? post(`/cicd/pipelines/${part(name)}/trigger?namespace=${part(name)}`) : saved;
  };
  const edit = html`<${Action} wide needs=${EDIT_SETTINGS} namespace=${name} label="Edit the build" confirm="Save" title=${`Build of ${name}`} done="Build settings saved"
    opened=${() => form.open(data.build)} run=${save} command=${buildCommand(name, form.edited)}>
    ${form.fields()} ${mayDeploy && html`<${Check} label="Deploy the latest commit now" value=${deploys} set=${setDeploys} />`}
  <//>`;
  const rows = [...describeBuild(data.build), ...(data.build.secrets ? [["Build secrets", data.build.secrets.join(", ")]] : [])];
  return html`<${Panel} title="Build" actions=${edit}>
    <p class="faint">These settings correct what is detected in a project without a compose file. The log of each build lists the detected values.</p>
    ${rows.length ? html`<${Facts} rows=${rows} />` : html`<p class="nothing">No build settings.</p>`}
    ${data.is_build_pending && html`<p class="caution" role="note">The running version was built with other settings. ${source ? "The next deploy" : "The next deploy from the project's folder"} applies these.</p>`}
  <//>`;
}
