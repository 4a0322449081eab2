// A compose file, pasted or that of the last deploy, with its plan.

import { ApiError, get, part, post, put } from "../../core/api.js";
import { kindName } from "../../core/format.js";
import { html, useEffect, useRef, useState } from "../../core/html.js";
import { goAfter, to } from "../../core/router.js";
import { Command } from "../../parts/command.js";
import { Editor, selectLine } from "../../parts/editor.js";
import { Check, Field, PlannedAction, useAttempt, usePlan } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { Loading, Problem, Status, prose } from "../../parts/state.js";
import { Changes } from "../app/revisions.js";
import { DomainField, ServiceField, useDomain, useFirstSettings } from "../new-stack/common.js";
import { planAtomically } from "../stacks/atomic.js";
import { keepDraft } from "../stacks/drafts.js";
import { NONE, SHELL, locateError, withChosen } from "./compose-files.js";

const EXAMPLE = `services:
  web:
    image: nginx:1.30
    ports: ["8080:80"]`;
/** @type {Record<string, string>} */
const TONES = { create: "good", update: "busy", delete: "bad", run: "busy" };

/** The files of the last deploy; null if it came without them. @param {string} stack */
async function deployed(stack) {
  try {
    return await get(`/stacks/${part(stack)}/file`);
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  }
}

/** @param {{stack: string, draft?: import("../stacks/drafts.js").Draft}} props the stack to change ("": a new one), and what to edit instead of its files */
export function ComposeForm({ stack, draft }) {
  const [name, setName] = useState(stack);
  const [source, setSource] = useState(/** @type {import("./compose-files.js").ComposeFiles | null} */ (stack ? (draft?.source ?? null) : NONE));
  const [shell, setShell] = useState(draft?.shell ?? "");
  const [isNew, setIsNew] = useState(!stack);
  const [prune, setPrune] = useState(true);
  const { plan, make } = usePlan([name, source, shell, prune]);
  const { attempt, busy, error } = useAttempt();
  const [tried, setTried] = useState(NONE);
  const { domain, setDomain, isPending } = useDomain(stack ? "" : name.trim());
  const [target, setTarget] = useState("0");
  const settings = useFirstSettings();
  const form = useRef(/** @type {HTMLFormElement | null} */ (null));
  const path = `/stacks/${part(name.trim())}`;

  useEffect(() => {
    if (!stack || draft) return;
    attempt(async () => {
      const found = await deployed(stack);
      setIsNew(!found);
      setShell(String(SHELL.write(found?.environment)));
      setSource(found ?? NONE);
    });
  }, [stack]);
  if (!source) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;

  const change = (/** @type {string} */ field) => (/** @type {any} */ value) => setSource({ ...source, [field]: value });
  const review = (/** @type {Event} */ event) => {
    event.preventDefault();
    setTried(source);
    return attempt(() =>
      make(async () => {
        const { compose, warnings, source: kept, web_ports: ports = [], variables } = await post(`${path}/compose`, { ...source, environment: await SHELL.read(shell, source.environment) });
        const answer = await planAtomically((fields) => put(path, { compose, variables, prune, ...fields }));
        // This form also deploys to a stack that exists, whose domains stay as they are.
        const isFirst = answer.objects.every((/** @type {any} */ one) => one.kind !== "app" || one.change === "create");
        setTarget("0");
        return { ports: !stack && isFirst ? ports : [], body: { compose, variables, prune, source: kept, atomic: answer.atomic }, objects: answer.objects, warnings: [...warnings, ...answer.warnings] };
      }),
    );
  };
  const submit = async () => {
    if (plan.ports.length) await settings.save(name.trim(), { variables: {}, domain, target: plan.ports[Number(target)] });
    const answer = await put(path, plan.body);
    keepDraft(name.trim(), { number: answer.deploy, source, shell });
    return answer;
  };
  const deploy = () => attempt(() => goAfter(submit(), to("stacks", name.trim())), { noted: true });
  const read = async (/** @type {any} */ event) => {
    const chosen = [...event.target.files];
    event.target.value = "";
    if (chosen.length) setSource(await withChosen(source, chosen));
  };
  const open = html`<label class="button">Upload files<input type="file" class="unseen" multiple onChange=${read} /></label>`;
  // After an edit, the mistake may be on another line.
  const wrong = error && source === tried ? locateError(source, error.message) : null;
  const wrongLine = (/** @type {string} */ file) => (wrong?.name === file ? wrong.line : 0);
  const showLine = () => {
    const area = form.current?.querySelector("textarea[aria-invalid]");
    area?.closest("details")?.setAttribute("open", "");
    if (wrong && area instanceof HTMLTextAreaElement) selectLine(area, wrong.line);
  };
  return html`<form ref=${form} class="deploy" onSubmit=${review}>
    <${Panel} title="Compose file" actions=${open}>
      ${stack
        ? isNew && html`<p class="problem mild">The compose file of the last deploy was not saved. Paste the whole file; it is saved when you deploy.</p>`
        : html`<${Field} label="Stack" value=${name} set=${setName} required hint="The name of the stack, and of its namespace." more=${{ pattern: "[a-z0-9][a-z0-9._\\-]*", autofocus: true }} />`}
      <${Field} label="File" type="code" value=${source.file} set=${change("file")} required more=${{ rows: rowsOf(source.file), placeholder: EXAMPLE, indents: true, wrongLine: wrongLine("") }} />
      ${stack
        ? source.variables && html`<${Beside} path=".env" file=${{ content: source.variables }} wrongLine=${wrongLine(".env")} set=${(/** @type {any} */ file) => change("variables")(file ? file.content || "\n" : "")} />`
        : html`<${Field} label="Variables" type="code" value=${source.variables} set=${change("variables")} more=${{ rows: 3, wrongLine: wrongLine(".env") }} hint="The contents of its .env file, if it has one." />`}
      ${shell && html`<${Beside} path="Shell environment of the last deploy" file=${{ content: shell }} wrongLine=${0} set=${(/** @type {any} */ file) => setShell(file ? file.content || "\n" : "")} />`}
      ${Object.entries(source.files).map(([file, content]) => html`<${Beside} key=${file} path=${file} file=${content} wrongLine=${wrongLine(file)} set=${(/** @type {any} */ value) => change("files")(withFile(source.files, file, value))} />`)}
      <${Check} label="Remove services that are no longer in the file" value=${prune} set=${setPrune} />
    <//>
    ${error && html`<p class="problem" role="alert">${prose(error.message)}${wrong && html`<button type="button" class="turn" onClick=${showLine}>Go to line ${wrong.line}</button>`}</p>`}
    ${plan && html`<${Plan} objects=${plan.objects} warnings=${plan.warnings} />`}
    ${plan?.ports.length > 0 &&
    html`<${Panel} title="Public URL">
      <div class="pair"><${DomainField} value=${domain} set=${setDomain} /><${ServiceField} ports=${plan.ports} value=${target} set=${setTarget} /></div>
    <//>`}
    <${PlannedAction} planned=${Boolean(plan)} busy=${busy || Boolean(plan && isPending)} label="Deploy" run=${deploy} />
    <${Command} words=${["stack", plan ? "deploy" : "diff", "--file", "compose.yaml", name || "NAME"]} />
  </form>`;
}

/** The height of an editor. @param {string} text */
const rowsOf = (text) => Math.min(36, Math.max(14, text.split("\n").length + 1));

/** @param {Record<string, any>} files @param {string} path @param {any} file null: without it */
function withFile(files, path, file) {
  const { [path]: _, ...others } = files;
  return file ? { ...files, [path]: file } : others;
}

/** @param {{objects: any[], warnings: string[], children?: any}} props `children` stand above the changes */
export function Plan({ objects, warnings, children }) {
  const changes = objects.filter((one) => one.change !== "none");
  const same = objects.length - changes.length;
  return html`<${Panel} title="Plan" kind="plan">
    ${children}
    <ul class="rows">
      ${changes.map((one) => html`<li key=${`${one.kind}/${one.name}`}><${Status} of=${one.change} tone=${TONES[one.change] ?? "busy"} /><span class="grow">${one.name} <span class="faint">${kindName(one.kind)}</span></span>
        ${one.fields?.length > 0 && html`<${Changes} rows=${one.fields.map((/** @type {any} */ { field, old: before, new: after }) => ({ field, before, after }))} />`}</li>`)}
    </ul>
    ${same > 0 && html`<p class="faint">${changes.length ? `${same} unchanged.` : "No changes."}</p>`}
    ${warnings.map((warning) => html`<p key=${warning} class="warning">${prose(warning)}</p>`)}
  <//>`;
}

/** A file that the compose file names. @param {{path: string, file: any, wrongLine: number, set: (file: any) => void}} props */
const Beside = ({ path, file, wrongLine, set }) =>
  html`<details class="beside">
    <summary><code>${path}</code></summary>
    ${file.encoding === "base64"
      ? html`<p class="faint">This is a binary file.</p>`
      : html`<${Editor} aria-label=${path} rows=${rowsOf(file.content)} value=${file.content} indents wrongLine=${wrongLine} onInput=${(/** @type {any} */ event) => set({ ...file, content: event.target.value })} />`}
    <button type="button" class="turn" onClick=${() => set(null)}>Remove the file</button>
  </details>`;
