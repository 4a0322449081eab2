// A generated Dockerfile, to read and to save.

import { saveFile } from "../../core/api.js";
import { html } from "../../core/html.js";
import { Editor } from "../../parts/editor.js";

/** @param {{found: {dockerfile: string, dockerignore: string}, open?: boolean}} props */
export function GeneratedDockerfile({ found, open = false }) {
  const save = (/** @type {string} */ name, /** @type {string} */ text) =>
    html`<button type="button" class="button" onClick=${() => saveFile(new Blob([text], { type: "application/octet-stream" }), name)}>Download ${name}</button>`;
  return html`<details class="beside" open=${open}>
    <summary>Generated Dockerfile</summary>
    <${Editor} aria-label="Generated Dockerfile" readonly rows=${Math.min(24, found.dockerfile.split("\n").length)} value=${found.dockerfile} />
    <p class="faint">For changes beyond the build settings, commit both files to the stack's folder, and edit them there.</p>
    <div class="actions">${save("Dockerfile", found.dockerfile)}${save("Dockerfile.dockerignore", found.dockerignore)}</div>
  </details>`;
}
