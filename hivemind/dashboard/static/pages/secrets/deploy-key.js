// Makes an SSH key for a private repository, and shows its public half.

import { post } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { inNamespace } from "../../parts/command.js";
import { Action, Dialog } from "../../parts/dialog.js";
import { useFields } from "../../parts/form.js";

export function NewDeployKey() {
  const { values: form, field, reset } = useFields({ name: "", namespace: "default" });
  const [made, setMade] = useState(/** @type {any} */ (null));
  const create = async () => setMade(await post("/security/secrets/keygen", { name: form.name.trim(), namespace: form.namespace.trim() }));
  return html`<${Action} needs="POST /security/secrets/keygen" label="New deploy key" about="Generates an SSH key that lets a pipeline or stack read a private repository, and stores it as a secret."
      command=${["secret", "keygen", form.name || "NAME", ...inNamespace(form.namespace)]} opened=${() => reset()} run=${create}>
      ${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("namespace", "Namespace", { required: true, hint: "For a stack, its name." })}
    <//>
    ${made &&
    html`<${Dialog} title="Public key" wide close=${() => setMade(null)}>
      <p>Add this key to the deploy keys of the repository. It needs no write access.</p><br />
      <code class="value">${made.public_key}</code>
    <//>`}`;
}
