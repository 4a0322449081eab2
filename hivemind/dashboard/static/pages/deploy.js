// Deploys an app by a form, or a stack by a compose file. Both show first what will happen.

import { html } from "../core/html.js";
import { place, to } from "../core/router.js";
import { useStore } from "../core/store.js";
import { Page } from "../parts/page.js";
import { AppForm } from "./deploy/app-form.js";
import { ComposeForm } from "./deploy/compose-form.js";
import { WorkerForm } from "./deploy/worker-form.js";

/** @param {{path: string[]}} props */
export function Deploy({ path }) {
  const { query } = useStore(place);
  const app = query.get("app");
  const compose = path[0] === "compose";
  const tabs = [
    { name: "Service", href: "deploy", here: !compose },
    { name: "Compose file", href: "deploy/compose", here: compose },
  ];
  if (app) return html`<${EditService} name=${app} namespace=${query.get("namespace") ?? "default"} />`;
  const stack = !compose && query.get("namespace");
  if (stack) return html`<${AddService} stack=${stack} open=${path[0] ?? ""} />`;
  return html`<${Page} title="Deploy" tabs=${tabs}>${compose ? html`<${ComposeForm} stack="" />` : html`<${AppForm} />`}<//>`;
}

/** @param {{name: string, namespace: string}} props */
export const EditService = ({ name, namespace }) =>
  html`<${Page} title=${`Edit ${name}`} up=${[["Services", "apps"]]}><${AppForm} key=${`${namespace}/${name}`} app=${name} namespace=${namespace} /><//>`;

const KINDS = [["", "Image"], ["worker", "Worker"], ["cron", "Cron job"]];

/** @param {{stack: string, open: string}} props `open`: the path of the tab */
export function AddService({ stack, open }) {
  const [kind] = KINDS.find(([path]) => path === open) ?? KINDS[0];
  const tabs = KINDS.map(([path, name]) => ({ name, href: to("stacks", stack, `settings/add/${path}`), here: path === kind }));
  return html`<${Page} title="Add a service" up=${[["Stacks", "stacks"], [stack, to("stacks", stack)]]} tabs=${tabs}>
    ${kind ? html`<${WorkerForm} key=${kind} stack=${stack} isScheduled=${kind === "cron"} />` : html`<${AppForm} namespace=${stack} />`}
  <//>`;
}
