// "Roll back": undoes a stack's last change, or returns to one of its deploys, after showing what that does.

import { part, post } from "../../core/api.js";
import { html, useRef } from "../../core/html.js";
import { useResponse } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { Action } from "../../parts/dialog.js";
import { Facts } from "../../parts/page.js";
import { Loading, Problem, prose } from "../../parts/state.js";

/** @param {string} stack @param {object} body */
const undo = (stack, body) => post(`/stacks/${part(stack)}/undo`, body);

/** @param {{stack: string, deploy?: number, disabled?: boolean}} props without `deploy`, the last change is undone */
export function RollBack({ stack, deploy, disabled }) {
  const plan = useRef(/** @type {Promise<any> | null} */ (null));
  const opened = () => {
    plan.current = undo(stack, { deploy, dry_run: true });
  };
  const send = async () => {
    const [shown, now] = await Promise.all([plan.current, undo(stack, { deploy, dry_run: true })]);
    if (shown.undoes !== now.undoes) throw new Error(`${stack} was deployed since you opened this dialog. Reopen it to see what a rollback does now.`);
    return undo(stack, { deploy });
  };
  const run = () => goAfter(send(), to("stacks", stack));
  return html`<${Action} needs="PUT /apps/{app_name}" namespace=${stack} label=${deploy ? "Roll back to this deploy" : "Roll back"} confirm="Roll back" done=${`Rolling back ${stack}`}
    title=${deploy ? `Roll ${stack} back to deploy #${deploy}?` : `Roll back ${stack}?`} command=${["rollback", stack, "--stack", ...(deploy ? ["--to", deploy] : [])]} disabled=${disabled} opened=${opened} run=${run}>
    <${Plan} of=${plan} />
  <//>`;
}

/** For a deploy that an earlier version has not recorded. @param {{stack: string}} props */
export const Revert = ({ stack }) =>
  html`<${Action} needs="PUT /apps/{app_name}" namespace=${stack} label="Roll back" title=${`Roll back ${stack}?`} command=${["stack", "rollback", stack]} done=${`Rolling back ${stack}`}
    about="All services return to their state before the last deploy. Volume data is kept, and a second rollback undoes this one." run=${() => post(`/stacks/${part(stack)}/revert`)} />`;

/** @param {string[]} texts */
const list = (texts) => texts.length > 0 && texts.map((text) => html`<div key=${text}>${prose(text)}</div>`);

/** @param {{of: {current: Promise<any>}}} props the dry run */
function Plan({ of }) {
  const { data: plan, error } = useResponse(() => of.current, []);
  if (!plan) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  return html`<p>${prose(plan.undoes)}</p>
    <${Facts} rows=${[["Changes", list(plan.changes) || "nothing"], ["Keeps", list(plan.keeps)]]} />
    ${plan.warnings.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${prose(text)}</p>`)}
    <p class="faint">Nothing is built. Data in volumes, and what migrations have changed, are not rolled back.</p>`;
}
