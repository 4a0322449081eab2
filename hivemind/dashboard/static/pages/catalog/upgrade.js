// Whether a stack from a template has newer images, and the button that upgrades it.

import { post } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { Dialog } from "../../parts/dialog.js";
import { go, to } from "../../core/router.js";
import { Command } from "../../parts/command.js";
import { useAttempt } from "../../parts/form.js";
import { Problem, Status, prose } from "../../parts/state.js";
import { planAtomically } from "../stacks/atomic.js";

/** @param {any[]} images */
const allRolledBack = (images) => images.length > 0 && images.every((one) => one.was_rolled_back);

/** @param {{new_images?: any[] | null}} stack */
export const imageState = ({ new_images: images }) => (!images ? "unknown" : !images.length ? "up to date" : allRolledBack(images) ? "rolled back" : "newer image");

/** @param {{stack: any}} props */
export function Images({ stack }) {
  const images = /** @type {any[] | null} */ (stack.new_images);
  return html`<${Status} of=${imageState(stack)} why=${[...new Set(images?.map((one) => one.service))].join(", ")} tone=${!images ? "off" : images.length ? "busy" : "good"} />`;
}

/** @param {string | null} digest */
const shorten = (digest) => html`<code>${digest?.slice(7, 19) ?? "unknown"}</code>`;

/** The list may be hours old, so the dialog checks the registries again. @param {{stack: any}} props */
export function Upgrade({ stack: { name, new_images: known } }) {
  const [shown, setShown] = useState(false);
  const [plan, setPlan] = useState(/** @type {any} */ (null));
  const { attempt, busy, error } = useAttempt();
  const retry = allRolledBack(known ?? []);
  const open = () => {
    setPlan(null);
    setShown(true);
    return attempt(async () => setPlan({ ...(await planAtomically((fields) => post("/catalog/upgrade", { name, retry, ...fields }))), retry }));
  };
  const upgrade = async () => {
    await post("/catalog/upgrade", { name, retry: plan.retry, revision: plan.revision, atomic: plan.atomic });
    go(to("stacks", name));
  };
  const close = () => setShown(false);
  return html`<button type="button" class="button" onClick=${open}>${retry ? "Retry" : known?.length ? "Upgrade" : "Check"}</button>
    ${shown &&
    html`<${Dialog} title=${`Upgrade ${name}`} close=${close}>
      ${!plan && busy && html`<p>Checking the registries…</p>`}
      ${plan?.images.map((/** @type {any} */ one) => html`<p key=${`${one.service} ${one.image}`}><strong>${one.service}</strong>: ${one.image}, ${shorten(one.digest)} → ${shorten(one.new_digest)}</p>`)}
      ${plan && html`<p>${plan.images.length ? "A new version may migrate its data, which a rollback does not undo." : "There is nothing to upgrade."}</p>`}
      ${plan?.warnings.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${prose(text)}</p>`)}
      <${Command} words=${["catalog", "upgrade", name, ...(plan?.retry ? ["--retry"] : [])]} />
      <${Problem} error=${error} />
      <footer>
        <button type="button" class="button" onClick=${close}>Cancel</button>
        <button type="button" class="button primary" disabled=${busy || !plan?.images.length} onClick=${() => attempt(upgrade, { noted: true })}>Upgrade</button>
      </footer>
    <//>`}`;
}
