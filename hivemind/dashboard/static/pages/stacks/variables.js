// The variables of a stack and of its services, with their sources. Changes are saved as settings.

import { patch } from "../../core/api.js";
import { HIDDEN } from "../../core/differences.js";
import { html, useEffect, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { isGenerated } from "../../parts/build-settings.js";
import { Action } from "../../parts/dialog.js";
import { Check, Field, useFields } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { EDIT_SETTINGS, RemoveSetting, describeSource, forService, settingsPath } from "../../parts/stack-settings.js";
import { Loading, Problem, Status, prose } from "../../parts/state.js";
import { looksSecret, parseVariables } from "../../parts/variables.js";

const TYPING_MS = 200;
const SECRET_HINT = "Secret values are stored encrypted, and never shown again.";
const BUILD_HINT = "The install and build steps get it as a build secret, which the image does not keep.";

/** @param {string} stack @param {string | null} service */
const scopeFlags = (stack, service) => ["-n", stack, ...(service ? ["--service", service] : [])];

/** @typedef {{services: string[], variables: any[]}} Group the variables of the same services; of the stack without services */

/**
 * Lists each variable once, with the services that have its value as `services`. The stack's own group is the first.
 * The variables of added databases and of a generated compose file are listed apart, in `generated`.
 * @param {any} settings the API's, whose rows repeat a variable for each service that gets it
 * @returns {{groups: Group[], generated: any[]}}
 */
function groupVariables(settings) {
  const rows = /** @type {any[]} */ (settings.variables);
  /** @type {Map<string, any>} */
  const merged = new Map();
  const identify = (/** @type {any} */ row, /** @type {string} */ origin) => JSON.stringify([row.name, row.value, origin]);
  for (const row of rows.filter((one) => !one.service)) merged.set(identify(row, row.unused ? "unused" : "stack"), { ...row, services: [] });
  for (const row of rows.filter((one) => one.service)) {
    // Settings and manual changes belong to one service.
    const isOwn = ["setting", "secret", "manual"].includes(row.source);
    const key = identify(row, isOwn ? `service ${row.service}` : "files");
    const same = isOwn ? undefined : (merged.get(identify(row, "stack")) ?? merged.get(key));
    if (same) same.services.push(row.service);
    else merged.set(key, { ...row, services: [row.service] });
  }
  /** @type {Map<string, Group>} */
  const groups = new Map([["", { services: [], variables: [] }]]);
  const origins = settings.is_generated ? ["database", "files"] : ["database"];
  // A worker repeats the variables of the service that it extends, and may come first.
  const isInherited = (/** @type {any} */ row, /** @type {any} */ from) => row.source === "extends" && from.name === row.name && from.value === row.value && row.services.includes(from.service);
  const isMade = (/** @type {any} */ row) => row.source === "database" || (Boolean(row.service) && origins.includes(row.source));
  const generated = [...merged.values()].filter((row) => isMade(row) || rows.some((from) => isMade(from) && isInherited(row, from)));
  for (const row of [...merged.values()].filter((one) => !generated.includes(one))) {
    const services = row.service ? row.services : [];
    const group = groups.get(services.join()) ?? { services, variables: /** @type {any[]} */ ([]) };
    group.variables.push(row);
    groups.set(services.join(), group);
  }
  return { groups: [...groups.values()], generated };
}

/** @param {{stack: any}} props */
export function Variables({ stack }) {
  const { data, error } = useLive(settingsPath(stack.name), { every: 5 });
  const [reveals, setReveals] = useState(false);
  if (!data) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  const rows = /** @type {any[]} */ (data.variables);
  const isBuilt = isGenerated(stack, data);
  const { groups, generated } = groupVariables(data);
  const list = (/** @type {Group} */ { services, variables }, label = services.length ? `variables of ${services.join(", ")}` : "stack variables") =>
    html`<ul class="entries" aria-label=${label}>
      ${variables.map((row) => html`<${Variable} key=${`${row.service}/${row.name}`} stack=${stack} row=${row} namesUsers=${!services.length} reveals=${reveals} isBuilt=${isBuilt} />`)}
    </ul>`;
  const reveal =
    rows.some((row) => !row.secret && looksSecret(row.name, row.value)) &&
    html`<button type="button" class="button" aria-pressed=${reveals} onClick=${() => setReveals(!reveals)}>${reveals ? "Hide values" : "Show values"}</button>`;
  return html`
    <${Problem} error=${error} />
    <${Panel} title="Stack variables" actions=${html`${reveal}<${AddVariables} stack=${stack} known=${rows} isBuilt=${isBuilt} />`}>
      <p class="faint">They stand in for the stack's <code>.env</code> file, and every deploy keeps them. A change redeploys the running version, without a build.</p>
      ${groups[0].variables.length ? list(groups[0]) : html`<p class="nothing">No stack variables.</p>`}
    <//>
    ${groups.slice(1).map((group) => html`<${Panel} key=${group.services.join()} title=${`${group.services.length > 1 ? "Services" : "Service"} ${group.services.join(", ")}`}>${list(group)}<//>`)}
    ${generated.length > 0 &&
    html`<${Panel} title="Generated variables">
      <p class="faint">The cluster sets them, for example to connect your services to an added database.</p>
      ${list({ services: [], variables: generated }, "generated variables")}
    <//>`}
  `;
}

/** @param {{stack: any, row: any, namesUsers: boolean, reveals: boolean, isBuilt: boolean}} props */
function Variable({ stack, row, namesUsers, reveals, isBuilt }) {
  const isHidden = row.secret || (!reveals && looksSecret(row.name, row.value));
  const whyUnused = row.service ? "the stack has no such service" : "the files do not use it; edit it to give it to a service";
  const isPending = stack.unapplied?.some((/** @type {any} */ one) => one.kind === "variable" && one.name === row.name && [row.service, ""].includes(one.service));
  return html`<li>
    <div>
      <p><code><b>${row.name}</b>=${isHidden ? HIDDEN : row.value}</code></p>
      <p class="faint">${[row.secret && "secret", row.build && "build secret", row.expand && "expanded", row.override_database && "replaces the database's URL", describeSource(row), namesUsers && row.services.length > 0 && `used by ${row.services.join(", ")}`].filter(Boolean).join(", ")}</p>
      ${row.unused && html`<p><${Status} of="unused" tone="busy" why=${whyUnused} /></p>`}
      ${isPending && html`<p><${Status} of="not applied" tone="busy" why="it takes effect with the next build and deploy" /></p>`}
    </div>
    <div class="row-actions">
      ${(row.build || (isBuilt && !row.service && ["setting", "secret", "database"].includes(row.source) && !row.name.startsWith("HIVEMIND_DB_"))) && html`<${BuildSecret} stack=${stack.name} row=${row} />`}
      ${(row.service || row.source !== "database") && html`<${EditVariable} stack=${stack} row=${row} />`}
      ${row.source === "setting" &&
      html`<${RemoveSetting} stack=${stack.name} what=${row.name} change=${forService(row.service, { variables: { [row.name]: null } })}
        about=${row.overrides ? "The value in the stack's files applies again." : "Services that use it restart without it."} command=${["env", "unset", row.name, ...scopeFlags(stack.name, row.service)]} />`}
    </div>
  </li>`;
}

/** Changes whether builds get a variable, whose value stays. @param {{stack: string, row: any}} props */
function BuildSecret({ stack, row: { name, build } }) {
  const [isGiven, setGiven] = useState(false);
  return html`<${Action} needs=${EDIT_SETTINGS} namespace=${stack} label="Builds" confirm="Save" title=${`${name} in builds`} done=${`${name} saved`} opened=${() => setGiven(build)}
    run=${() => patch(settingsPath(stack), { build: { secrets: { [name]: isGiven } } })} command=${["env", "set", isGiven ? "--build" : "--no-build", name, "-n", stack]}>
    <${Check} label="Give it to builds" value=${isGiven} set=${setGiven} hint=${BUILD_HINT} />
  <//>`;
}

/** The choice between the stack and one of its services. @param {{stack: any, value: string, set: (value: string) => void, label: string}} props */
function Scope({ stack, value, ...field }) {
  const names = new Set([...stack.services, ...(stack.jobs ?? [])].map((/** @type {any} */ one) => one.name).concat(value || []));
  return html`<${Field} ...${field} value=${value} type="choice" options=${[["", "The stack"], ...[...names].map((name) => [name, `Service ${name}`])]}
    hint=${value ? "Its containers get them directly." : "Services get them wherever the stack's files use them, or read .env."} />`;
}

/** What the server reads in `text`, shortly after the last keystroke. @param {string} text @param {string[]} keep */
function useParsed(text, keep) {
  const [parsed, setParsed] = useState(/** @type {{variables?: Record<string, string>, warnings?: string[], expand?: string[], error?: Error}} */ ({}));
  useEffect(() => {
    if (!text.trim()) return setParsed({});
    let isCurrent = true;
    const show = (/** @type {any} */ result) => isCurrent && setParsed(result);
    const timer = setTimeout(() => parseVariables(text, keep).then(show, (error) => show({ error })), TYPING_MS);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [text]);
  return parsed;
}

/** @param {{stack: any, known: any[], isBuilt: boolean}} props `known`: the present variables */
function AddVariables({ stack, known, isBuilt }) {
  const { values, field, reset } = useFields({ text: "", service: "", build: false });
  const offersBuild = isBuilt && !values.service;
  const [switches, setSwitches] = useState(/** @type {Map<string, boolean>} */ (new Map()));
  // References to the variables of added databases are left to the cluster.
  const keep = known.filter((row) => row.source === "database" && !row.service).map((row) => row.name);
  const { variables = {}, warnings = [], expand = [], error } = useParsed(values.text, keep);
  const find = (/** @type {string} */ name) => known.find((row) => row.name === name && (row.service ?? "") === values.service);
  const isSecret = (/** @type {string} */ name, /** @type {string} */ value, expanded = expand) =>
    switches.get(name) ?? (!expanded.includes(name) && Boolean(find(name)?.secret || (value && looksSecret(name, value))));
  const save = async () => {
    // The preview may be older than the text.
    const { variables: parsed, expand: expanded = [] } = await parseVariables(values.text, keep);
    const entries = Object.entries(parsed);
    if (!entries.length) throw new Error("Variables: expected at least one line such as NAME=value");
    const changes = Object.fromEntries(entries.map(([name, value]) => [name, { value, secret: isSecret(name, value, expanded), expand: expanded.includes(name) || undefined }]));
    const build = offersBuild && values.build ? { secrets: Object.fromEntries(entries.map(([name]) => [name, true])) } : undefined;
    return patch(settingsPath(stack.name), { ...forService(values.service, { variables: changes }), build });
  };
  const open = () => {
    reset();
    setSwitches(new Map());
  };
  const entries = Object.entries(variables);
  return html`<${Action} wide needs=${EDIT_SETTINGS} namespace=${stack.name} label="Add variables" confirm="Save" kind="primary" icon="deploy" opened=${open} run=${save} done="Variables saved"
    command=${["env", "import", ".env", ...scopeFlags(stack.name, values.service)]}>
    ${field("text", "Variables", { type: "area", required: true, hint: "Type NAME=value, or paste a .env file.", more: { autofocus: true } })}
    ${error && html`<p class="warning">${prose(error.message)}</p>`}
    ${warnings.map((text) => html`<p key=${text} class="warning">${prose(text)}</p>`)}
    ${entries.length > 0 &&
    html`<ul class="entries" aria-label="new variables">
        ${entries.map(([name, value]) => html`<li key=${name}>
          <div><code><b>${name}</b>=${isSecret(name, value) ? HIDDEN : value}</code>${find(name) && html` <span class="faint">replaces the current value</span>`}</div>
          <${Check} label="Secret" value=${isSecret(name, value)} set=${(/** @type {boolean} */ on) => setSwitches(new Map(switches).set(name, on))} />
        </li>`)}
      </ul>
      <p class="faint">${SECRET_HINT}</p>`}
    ${field("service", "For", { as: Scope, stack })}
    ${offersBuild && field("build", "Give them to builds", { hint: "The install and build steps get them as build secrets, which the image does not keep." })}
  <//>`;
}

/** @param {{stack: any, row: any}} props */
function EditVariable({ stack, row }) {
  const [name, from] = [row.name, row.service ?? ""];
  const { values, field, reset } = useFields({ value: "", secret: false, service: "" });
  const first = { value: row.value ?? "", secret: row.secret, service: from };
  const save = () => {
    const set = forService(values.service, { variables: { [name]: { value: values.value, secret: values.secret, expand: row.expand || undefined } } });
    const unset = values.service === from || row.source !== "setting" ? {} : forService(from, { variables: { [name]: null } });
    return patch(settingsPath(stack.name), { ...unset, ...set, services: { ...unset.services, ...set.services } });
  };
  const isSetting = row.source === "setting";
  return html`<${Action} needs=${EDIT_SETTINGS} namespace=${stack.name} label=${isSetting ? "Edit" : "Override"} confirm="Save" title=${`${isSetting ? "Edit" : "Override"} ${name}`} opened=${() => reset(first)} run=${save} done=${`${name} saved`}
    command=${["env", "set", ...(values.secret ? [name, "--secret"] : [`${name}=${values.value}`]), ...(row.expand ? ["--expand"] : []), ...scopeFlags(stack.name, values.service)]}>
    ${field("value", "Value", { type: "area", required: row.secret, hint: row.secret ? "The current value cannot be shown. Enter the new one." : row.expand ? "Each deploy fills in the variables that it names." : "Used as written, without quotes.", more: { rows: 2, autofocus: true } })}
    ${field("secret", "Secret", { hint: SECRET_HINT })} ${isSetting && field("service", "For", { as: Scope, stack })}
    ${!isSetting && row.service && row.services.length > 1 && field("service", "For", { type: "choice", options: row.services.map((/** @type {string} */ one) => [one, `Service ${one}`]) })}
  <//>`;
}
