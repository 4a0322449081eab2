// The form of an app, new or existing.

import { get, part } from "../../core/api.js";
import { plural } from "../../core/format.js";
import { html, useEffect, useState } from "../../core/html.js";
import { goAfter, to } from "../../core/router.js";
import { greeting } from "../../core/session.js";
import { Command, inNamespace } from "../../parts/command.js";
import { note } from "../../parts/dialog.js";
import { PlannedAction, useAttempt, usePlan } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { useSpec } from "../../parts/spec.js";
import { PinnedImage, findStack } from "../../parts/stack-note.js";
import { setCommand } from "../../parts/stack-settings.js";
import { Loading, Problem, Status, prose } from "../../parts/state.js";
import { apply, creation, edit, planPlacement, rehearse } from "../../parts/workloads.js";
import { Differences } from "../app/revisions.js";
import { APP, withCheckHost, withGeneratedSecrets, withImage, withPorts, withoutGeneratedSecrets } from "./spec.js";

/** In the first namespace in which the user may deploy. */
const newSpec = () => {
  const reach = greeting.value?.operations["POST /deploy"];
  return !reach?.length || reach.includes("default") ? {} : { namespace: reach[0] };
};

const DATABASES = [["", "no"], ["postgres", "PostgreSQL"]];
const WITHOUT_COPY = [["", "commits continue"], ["wait", "commits wait"]];

/** The spec of the newest revision, with the number of replicas, which scaling has changed since. @param {string} app @param {string} namespace */
const presentSpec = async (app, namespace) => specOf(await get(`/apps/${part(app)}`, { namespace }));

/** @param {any} app */
export async function specOf({ name, namespace, replicas, mode }) {
  const { revisions } = await get(`/apps/${part(name)}/history`, { namespace, limit: 1 });
  // The spec of a global app must not have a number.
  return { ...revisions[0].spec, ...(mode !== "global" && { replicas }) };
}

/** @param {{app?: string, namespace?: string}} props the app to edit; none: a new one */
export function AppForm({ app = "", namespace = "" }) {
  const { values, json, field, form, open, read, flags } = useSpec(APP);
  const [before, setBefore] = useState(/** @type {any} */ (null));
  const { plan, make } = usePlan([values, json]);
  const { attempt, busy, error } = useAttempt();

  useEffect(() => {
    attempt(async () => {
      const spec = app ? await presentSpec(app, namespace) : {};
      setBefore(spec);
      open(app ? withoutGeneratedSecrets(spec) : namespace ? { namespace } : newSpec());
    });
  }, [app, namespace]);
  if (before === null) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;

  // Autoscaling goes on, whatever number the form shows.
  const sameScale = async (/** @type {any} */ now) => ({ ...(await specOf(now)), ...(before.autoscale && { replicas: before.replicas }) });
  const review = (/** @type {Event} */ event) => {
    event.preventDefault();
    return attempt(() =>
      make(async () => {
        const given = withGeneratedSecrets(withPorts(withImage(await read(), before)), before);
        const spec = findStack(before) && json === null ? withCheckHost(given, before) : given;
        const answer = await planPlacement(spec, Boolean(app));
        const change = app ? edit("apps", before, spec, sameScale) : await creation(spec);
        return { spec, answer, change, saved: await rehearse(change) };
      }),
    );
  };
  const send = async (/** @type {any} */ { spec, change }) => {
    for (const warning of (await apply(change)).warnings ?? []) note(warning);
    note(app ? `Updating ${app}` : `Deploying ${spec.name}`);
  };
  const deploy = () => attempt(() => goAfter(send(plan), to("apps", plan.spec.name, "", plan.spec.namespace)), { noted: true });
  const rows = (/** @type {number} */ count) => ({ type: "area", more: { rows: count } });
  const stack = findStack(before);
  const fields = html`
    <${Panel} title="General">
      <div class="pair">
        ${field("name", "Name", { hint: "Other services reach it by this name.", required: true, more: { readonly: Boolean(app), autofocus: !app } })}
        ${field("image", "Image", { hint: "Such as nginx:1.27 or registry.example.com/shop:2.", required: true })}
        ${field("replicas", "Replicas", { type: "number", required: true, more: { min: 0 } })} ${field("namespace", "Namespace", { more: { readonly: Boolean(namespace) } })}
      </div>
      ${field("args", "Arguments", { ...rows(1), hint: "Replace the image's default command (CMD). Quote them as in a shell." })}
    <//>
    <${Panel} title="Network">
      <div class="pair">
        ${field("ports", "Ports", { ...rows(3), hint: "One per line. 8080:80 publishes container port 80 as port 8080 on every node; 80 keeps it inside the cluster." })}
        ${!stack && field("domains", "Domains", { ...rows(3), hint: "One per line. shop.example.com=80 routes the domain to container port 80, with automatic HTTPS." })}
      </div>
    <//>
    <${Panel} title="Environment, storage and resources">
      <div class="pair">
        ${!stack && field("env", "Environment", { ...rows(5), hint: "As in a .env file. Use secrets for passwords." })}
        ${field("volumes", "Volumes", { ...rows(5), hint: "One per line, such as data:/var/lib/data. A volume is created if it does not exist." })}
        ${field("secrets", "Secrets", { ...rows(2), hint: "One per line. KEY=name sets a variable; name mounts the file /run/secrets/name." })}
        ${field("configs", "Config files", { ...rows(2), hint: "One per line, such as name:/etc/app.conf." })}
        ${field("cpu", "CPU limit", { type: "number", hint: "Cores, such as 0.5.", more: { min: 0, step: "any" } })} ${field("memory", "Memory limit", { hint: "Such as 512M." })}
        ${field("check", "Health check", { hint: "An HTTP path that responds while the service is healthy, such as /healthz." })}
        ${field("updates", "New versions", { hint: "When the tag moves, notify raises an alert and auto rolls it out. auto@1h checks every hour." })}
        ${field("database", "Database", { type: "choice", options: DATABASES, hint: "Replicates each commit synchronously, and enables point-in-time recovery." })}
        ${(values.database || values.withoutCopy === "wait") && field("withoutCopy", "Without a copy", { type: "choice", options: WITHOUT_COPY, hint: "Applies while the database has no synchronous standby." })}
      </div>
    <//>`;
  return html`<form class="deploy" onSubmit=${review}>
    ${stack &&
    html`<p class="faint">Changes are saved in the <a href=${to("stacks", stack, "settings")}>settings</a> of stack ${stack}, so every deploy keeps them.
      The stack also has the <a href=${to("stacks", stack, "variables")}>variables</a> and <a href=${to("stacks", stack, "domains")}>domains</a>.</p>`}
    ${form(fields)}
    <${Problem} error=${error} />
    ${plan && html`<${Plan} plan=${plan} before=${before} isNew=${!app} />`}
    <${PlannedAction} planned=${Boolean(plan)} busy=${busy} label=${app ? "Update" : "Deploy"} run=${deploy} />
    <${Command} words=${stack ? setCommand(stack, app, flags) : [...(app ? ["app", "update", app, ...inNamespace(namespace)] : ["app", "deploy"]), ...flags]} />
  </form>`;
}

/** @param {{plan: {spec: any, answer: any, change: any, saved: any}, before: any, isNew: boolean}} props `saved`: the dry run of the setting */
const Plan = ({ plan: { spec, answer, change, saved }, before, isNew }) =>
  html`<${Panel} title="Plan" kind="plan">
    <p>${answer.message}</p>
    <ul class="rows">
      ${[...new Set(answer.placements.map((/** @type {any} */ one) => one.node_id))].map((node) => {
        const same = answer.placements.filter((/** @type {any} */ one) => one.node_id === node);
        const { message, turned_down: others } = same.at(-1);
        const why = node ? others.length > 0 && `other nodes: ${others.join(", ")}` : [message, ...others].join("; ");
        return html`<li key=${node}><${Status} of=${node ?? "no node"} tone=${node ? "good" : "bad"} /><span class="grow faint">${[plural(same.length, "replica"), why].filter(Boolean).join("; ")}</span></li>`;
      })}
    </ul>
    ${((saved && !saved.manual ? saved : answer).warnings ?? []).map((/** @type {string} */ warning) => html`<p key=${warning} class="warning">${prose(warning)}</p>`)}
    ${!isNew && html`<${Differences} before=${withoutGeneratedSecrets(before)} after=${withoutGeneratedSecrets(spec)} />`}
    ${saved?.manual
      ? html`<p class="caution" role="note">${saved.manual}</p>`
      : saved && (isNew ? html`<p>It becomes a service of stack ${change.stack}, and every deploy keeps it.</p>` : html`<${PinnedImage} before=${before} after=${spec} />`)}
  <//>`;
