// The logo of a template, or its initial if the node has none.

import { html, useState } from "../../core/html.js";

/** @param {{of: {name: string, logo?: string}}} props */
export function Logo({ of: { name, logo } }) {
  const [failed, setFailed] = useState("");
  // The path is relative, because a proxy may add a prefix.
  return logo && logo !== failed
    ? html`<img class="template-logo" src=${`.${logo}`} alt="" loading="lazy" onError=${() => setFailed(logo)} />`
    : html`<span class="template-logo" aria-hidden="true" data-initial=${name.slice(0, 1)}></span>`;
}
