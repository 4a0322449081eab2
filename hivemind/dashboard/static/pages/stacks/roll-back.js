// "Roll back": undoes a stack's last change, or returns to one of its deploys, after showing what that does.

import { part, post } from "../../core/api.js";
import { html, useRef, useState } from "../../core/html.js";
import { useResponse } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { Action } from "../../parts/dialog.js";
import { Check } from "../../parts/form.js";
import { Facts } from "../../parts/page.js";
import { Loading, Problem, prose } from "../../parts/state.js";

/** @param {string} stack @param {object} body */
const undo = (stack, body) => post(`/stacks/${part(stack)}/undo`, body);

/** Nodes before 0.9.0 refuse the field, even if it is false. @param {boolean} keeps */
const secretFields = (keeps) => (keeps ? { keep_secrets: true } : {});

/** @param {boolean} keeps */
const secretFlags = (keeps) => (keeps ? ["--keep-secrets"] : []);

/** @param {{value: boolean, set: (value: boolean) => void}} props */
const KeepSecrets = ({ value, set }) =>
  html`<${Check} label="Keep the current secrets" value=${value} set=${set} hint="Otherwise, a secret that was changed since returns to its earlier value." />`;

/** @param {{stack: string, deploy?: number, disabled?: boolean, label?: string}} props without `deploy`, the last change is undone */
export function RollBack({ stack, deploy, disabled, label = deploy ? "Roll back to this deploy" : "Roll back" }) {
  const plan = useRef(/** @type {Promise<any> | null} */ (null));
  const [keeps, setKeeps] = useState(true);
  const choose = (/** @type {boolean} */ value) => {
    plan.current = undo(stack, { deploy, dry_run: true, ...secretFields(value) });
    setKeeps(value);
  };
  const body = { deploy, ...secretFields(keeps) };
  const send = async () => {
    const [shown, now] = await Promise.all([plan.current, undo(stack, { ...body, dry_run: true })]);
    if (shown.undoes !== now.undoes) throw new Error(`${stack} was deployed since you opened this dialog. Reopen it to see what a rollback does now.`);
    return undo(stack, body);
  };
  const run = () => goAfter(send(), to("stacks", stack));
  return html`<${Action} needs="PUT /apps/{app_name}" namespace=${stack} label=${label} confirm="Roll back" done=${`Rolling back ${stack}`}
    title=${deploy ? `Roll ${stack} back to deploy #${deploy}?` : `Roll back ${stack}?`} command=${["rollback", stack, "--stack", ...(deploy ? ["--to", deploy] : []), ...secretFlags(keeps)]} disabled=${disabled} opened=${() => choose(true)} run=${run}>
    <${Plan} key=${keeps} of=${plan} />
    <${KeepSecrets} value=${keeps} set=${choose} />
  <//>`;
}

/** For a deploy that an earlier version has not recorded. @param {{stack: string}} props */
export function Revert({ stack }) {
  const [keeps, setKeeps] = useState(true);
  return html`<${Action} needs="PUT /apps/{app_name}" namespace=${stack} label="Roll back" title=${`Roll back ${stack}?`} command=${["stack", "rollback", stack, ...secretFlags(keeps)]} done=${`Rolling back ${stack}`}
    about="All services return to their state before the last deploy. Volume data is kept, and a second rollback undoes this one." opened=${() => setKeeps(true)}
    run=${() => post(`/stacks/${part(stack)}/revert`, secretFields(keeps))}>
    <${KeepSecrets} value=${keeps} set=${setKeeps} />
  <//>`;
}

/** @param {string[]} texts */
const list = (texts) => texts.length > 0 && texts.map((text) => html`<div key=${text}>${prose(text)}</div>`);

/** @param {{of: {current: Promise<any>}}} props the dry run */
function Plan({ of }) {
  const { data: plan, error } = useResponse(() => of.current, []);
  if (!plan) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  return html`<p>${prose(plan.undoes)}</p>
    ${plan.skips.length > 0 && html`<p>Newer deploys (${plan.skips.join(", ")}) have changed only what this rollback keeps.</p>`}
    <${Facts} rows=${[["Changes", list(plan.changes) || "nothing"], ["Keeps", list(plan.keeps)]]} />
    ${plan.warnings.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${prose(text)}</p>`)}
    <p class="faint">Nothing is built. Data in volumes, and what migrations have changed, are not rolled back.</p>`;
}
