// One app.

import { part, post } from "../core/api.js";
import { html, useEffect, useState } from "../core/html.js";
import { useLive } from "../core/live.js";
import { go, to, toEditor, useNamespace } from "../core/router.js";
import { may } from "../core/session.js";
import { inNamespace } from "../parts/command.js";
import { DeleteWorkload } from "../parts/delete-workload.js";
import { Action } from "../parts/dialog.js";
import { Field } from "../parts/form.js";
import { Page, Waiting } from "../parts/page.js";
import { SavedNote, StackNote, findStack } from "../parts/stack-note.js";
import { Problem, Status } from "../parts/state.js";
import { apply, scaling } from "../parts/workloads.js";
import { AppDatabase } from "./app/database.js";
import { AppLogs } from "./app/logs.js";
import { AppOverview } from "./app/overview.js";
import { AppRequests } from "./app/requests.js";
import { Revisions } from "./app/revisions.js";
import { Settings } from "./app/settings.js";
import { AppTerminal } from "./app/terminal.js";

const TABS = [
  { path: "", name: "Replicas", needs: "GET /apps/{app_name}", show: AppOverview, command: "info" },
  { path: "database", name: "Database", needs: "GET /databases/{app_name}", show: AppDatabase, command: "" },
  { path: "logs", name: "Logs", needs: "GET /apps/{app_name}/logs", show: AppLogs, command: "" },
  { path: "requests", name: "Requests", needs: "GET /apps/{app_name}/requests", show: AppRequests, command: "" },
  { path: "terminal", name: "Terminal", needs: "WS /containers/{container_id}/exec", show: AppTerminal, command: "" },
  { path: "revisions", name: "Revisions", needs: "GET /apps/{app_name}/history", show: Revisions, command: "history" },
  { path: "settings", name: "Settings", needs: "GET /apps/{app_name}", show: Settings, command: "export" },
];

/** @param {{path: string[]}} props the app's name and the tab */
export function App({ path: [name, open = ""] }) {
  const namespace = useNamespace();
  const { data: app, error } = useLive(`/apps/${part(name)}?namespace=${part(namespace)}`);
  const up = /** @type {[string, string][]} */ ([["Services", "apps"]]);
  if (!app) return html`<${Waiting} title=${name} up=${up} error=${error} />${error && html`<${JobOfName} name=${name} namespace=${namespace} />`}`;
  const tab = TABS.find((one) => one.path === open) ?? TABS[0];
  const tabs = TABS.filter((one) => may(one.needs, namespace) && (one.path !== "requests" || app.routes?.length) && (one.path !== "database" || app.database)).map((one) => ({
    name: one.name,
    href: to("apps", name, one.path, namespace),
    here: one === tab,
  }));
  const stack = findStack(app);
  const about = html`<code>${app.image}</code>${stack ? html` in stack <a href=${to("stacks", stack)}>${stack}</a>` : namespace !== "default" && ` in namespace ${namespace}`}`;
  const command = tab.command && ["app", tab.command, name, ...inNamespace(namespace)];
  return html`<${Page} title=${name} up=${stack ? [["Stacks", "stacks"], [stack, to("stacks", stack)]] : up} tabs=${tabs} about=${about} command=${command || undefined}
    state=${html`<${Status} of=${app.status} />`} actions=${html`<${Actions} app=${app} />`}>
    <${Problem} error=${error} />
    <${tab.show} app=${app} />
  <//>`;
}

/** Opens the job of that name: containers, volumes and secrets do not say whether an app or a job uses them. @param {{name: string, namespace: string}} props */
function JobOfName({ name, namespace }) {
  const { data: job } = useLive(may("GET /jobs/{name}", namespace) ? `/jobs/${part(name)}?namespace=${part(namespace)}` : null);
  useEffect(() => {
    if (job) go(to("jobs", name, "", namespace), { replace: true });
  }, [job]);
}

/** @param {{app: any}} props */
function Actions({ app }) {
  const { name, namespace } = app;
  const [replicas, setReplicas] = useState("");
  const where = inNamespace(namespace);
  const query = { namespace };
  const isStopped = app.status === "scaled_down";
  const isSetting = Boolean(findStack(app)) && !app.autoscale && app.mode !== "global" && may("POST /deploy", namespace);
  return html`
    ${(isStopped || ["completed", "failed"].includes(app.status)) &&
    html`<${Action} needs="POST /apps/{app_name}/start" namespace=${namespace} label="Start" kind=${isStopped ? "primary" : ""} done=${`Starting ${name}`} run=${() => post(`/apps/${part(name)}/start`, undefined, query)} />`}
    ${!isStopped &&
    html`<${Action} needs="POST /apps/{app_name}/stop" namespace=${namespace} label="Stop" title=${`Stop ${name}?`} command=${["app", "stop", name, ...where]} done=${`Stopping ${name}`}
      about=${`Its containers stop until you start it${findStack(app) && " or deploy its stack"} again. Its settings and volumes are kept.`} run=${() => post(`/apps/${part(name)}/stop`, undefined, query)} />`}
    <${Action} needs="POST /scale" namespace=${namespace} label="Scale" title=${`Scale ${name}`} opened=${() => setReplicas(String(app.replicas))}
      command=${isSetting ? ["set", name, "--replicas", replicas || "0", "-n", namespace] : ["app", "scale", name, replicas || "0", ...where]} done=${`${name} scaled to ${replicas}`}
      run=${() => apply(scaling(app, Number(replicas), isSetting))}>
      ${isSetting ? html`<${SavedNote} of=${app} />` : html`<${StackNote} of=${app} effect="resets the number of replicas if the file sets one" />`}
      <${Field} label="Replicas" type="number" value=${replicas} set=${setReplicas} required more=${{ min: 0, autofocus: true }} />
    <//>
    <${Action} needs="POST /restart" namespace=${namespace} label="Restart" disabled=${isStopped} title=${`Restart ${name}`} command=${["app", "restart", name, ...where]}
      about="Its replicas are replaced one at a time." done=${`Restarting ${name}`} run=${() => post("/restart", { name }, query)} />
    ${may("PUT /apps/{app_name}", namespace) && html`<a class="button" href=${toEditor(name, namespace)}>Edit</a>`}
    <${DeleteWorkload} needs="DELETE /apps/{app_name}" namespace=${namespace} of="apps" spec=${app} command=${findStack(app) ? undefined : ["app", "delete", name, ...where]}
      about="Its containers and revisions are removed. Volumes and secrets are kept." />
  `;
}
