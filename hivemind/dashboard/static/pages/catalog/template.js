// A template, the form that installs it or updates a stack to it, and the result.

import { part, post, withQuery } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { place, to } from "../../core/router.js";
import { useStore } from "../../core/store.js";
import { Command, CopyButton } from "../../parts/command.js";
import { Field, MoreFields, PlannedAction, useAttempt, useFields, usePlan } from "../../parts/form.js";
import { Facts, Page, Panel, Waiting } from "../../parts/page.js";
import { Problem, prose } from "../../parts/state.js";
import { Plan } from "../deploy/compose-form.js";
import { useDomain } from "../new-stack/common.js";
import { planAtomically } from "../stacks/atomic.js";
import { CancelDeploy, DeployHeadline, DeployResult, useDeploy } from "../stacks/deploy-result.js";
import { LATENCY } from "../stacks/durability.js";
import { StackStatus } from "../stacks/sites.js";
import { Logo } from "./logo.js";

const UP = /** @type {[string, string][]} */ ([["Catalogue", "catalog"]]);
const YES_OR_NO = [
  ["true", "Yes"],
  ["false", "No"],
];

/** @param {string} url */
const link = (url) => url && html`<a href=${url} target="_blank" rel="noopener noreferrer">${url}</a>`;

/** @param {{source: string, name: string}} props */
export function Template({ source, name }) {
  const { data: template, error } = useLive(withQuery(`/catalog/templates/${part(name)}`, { source }), { every: 300 });
  const stack = useStore(place).query.get("stack") ?? "";
  const [result, setResult] = useState(/** @type {any} */ (null));
  if (!template) return html`<${Waiting} title=${name} up=${UP} error=${error} />`;
  const origin = [template.source_url || template.source, template.commit.slice(0, 7)].filter(Boolean).join(" at ");
  return html`<${Page} title=${html`<${Logo} of=${template} />${template.title}`} up=${UP} about=${template.description}>
    <div class="deploy">
      ${result
        ? html`<${Result} answer=${result} />`
        : html`<${Panel} title="Template">
              <${Facts} rows=${[["Website", link(template.website)], ["Source", origin], ["Licence of the template", template.licence || "not stated"], ["Images", Object.values(template.images).join(", ")]]} />
              ${template.wants.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${text}</p>`)}
            <//>
            ${template.problem
              ? html`<p class="problem" role="alert">It cannot be installed: ${template.problem}</p>`
              : html`<${InstallForm} key=${stack} template=${template} stack=${stack} done=${setResult} />`}`}
    </div>
  <//>`;
}

/** The place of backups as the API has it; null for none. @param {Record<string, any>} fields */
function readBackups({ place: text, endpoint, keyId, key, passphrase, keep, keepAll }) {
  if (!text.trim()) return null;
  const s3 = /^s3:\/\/([^/]+)\/?(.*)$/.exec(text.trim());
  const login = { endpoint: endpoint.trim() || undefined, access_key_id: keyId.trim() || undefined, secret_access_key: key || undefined };
  return { target: s3 ? { type: "s3", bucket: s3[1], prefix: s3[2], ...login } : { type: "directory", path: text.trim() }, passphrase: passphrase || null, keep: keepAll ? {} : keep ? { count: Number(keep) } : null };
}

/** @param {{template: any, stack: string, done: (answer: any) => void}} props `stack`: the one to update; "": a new one */
function InstallForm({ template, stack, done }) {
  const { values: fields, field } = useFields({ name: stack, protect: "", durable: "", place: "", endpoint: "", keyId: "", key: "", passphrase: "", keep: "", keepAll: false });
  const { domain, setDomain } = useDomain(stack || !template.needs_domain ? "" : fields.name.trim() || template.name);
  const [ports, setPorts] = useState(/** @type {Record<string, string>} */ ({}));
  const [given, setGiven] = useState(/** @type {Record<string, string>} */ ({}));
  const { plan, make } = usePlan([fields, domain, ports, given]);
  const { attempt, busy, error } = useAttempt();
  const body = {
    template: template.id,
    name: fields.name.trim() || null,
    domain: domain.trim() || null,
    values: Object.fromEntries(Object.entries(given).filter(([, value]) => value)),
    ports: Object.fromEntries(Object.entries(ports).filter(([, port]) => port).map(([old, port]) => [old, Number(port)])),
    protect: fields.protect ? fields.protect === "true" : null,
    durable_responses: fields.durable ? fields.durable === "true" : undefined,
    backups: readBackups(fields),
  };
  const review = (/** @type {Event} */ event) => {
    event.preventDefault();
    return attempt(() =>
      make(async () => {
        const answer = await planAtomically((fields) => post("/catalog/install", { ...body, ...fields }));
        if (answer.missing.length) throw new Error(`The template needs ${answer.missing.map((/** @type {any} */ one) => one.name).join(", ")}.`);
        return answer;
      }),
    );
  };
  const install = () => attempt(async () => done(await post("/catalog/install", { ...body, revision: plan.revision, atomic: plan.atomic })), { noted: true });
  const ask = (/** @type {any} */ { name, default: usual, is_required: required, is_generated: generated, is_secret: secret }) =>
    html`<${Field} key=${name} label=${name} type=${secret ? "password" : "text"} value=${given[name] ?? ""} set=${(/** @type {string} */ value) => setGiven({ ...given, [name]: value })}
      required=${required && !stack} more=${{ placeholder: stack ? "as before" : generated ? "generated" : usual, autocomplete: secret ? "new-password" : "off" }} />`;
  const askPort = (/** @type {number} */ old) =>
    html`<${Field} key=${old} label=${`Publish port ${old} on`} type="number" value=${ports[old] ?? ""} set=${(/** @type {string} */ port) => setPorts({ ...ports, [old]: port })}
      more=${{ min: 1, max: 65535, placeholder: stack ? "as before" : String(old) }} />`;
  const portFlags = Object.entries(body.ports).flatMap(([old, port]) => ["--port", `${old}=${port}`]);
  const durableFlags = fields.durable ? [body.durable_responses ? "--durable-responses" : "--no-durable-responses"] : [];
  const isS3 = fields.place.startsWith("s3:");
  return html`<form onSubmit=${review}>
    <${Panel} title=${stack ? `Update ${stack}` : "Install"}>
      ${template.needs_domain && html`<${Field} label="Domain" value=${domain} set=${setDomain} required=${!stack} hint="Point its DNS records at your nodes. The certificate is ordered automatically." more=${{ placeholder: stack ? "as before" : "app.example.com" }} />`}
      ${template.variables.filter((/** @type {any} */ one) => one.is_required).map(ask)}
      ${field("place", "Backups", { hint: "Where each volume is backed up daily: s3://BUCKET/PREFIX, or a directory of the nodes. Leave it empty if the cluster's backup policy is enough." })}
      ${isS3 && html`<div class="pair">${field("endpoint", "S3 endpoint", { hint: "Leave empty for AWS." })}${field("keyId", "Access key ID")}${field("key", "Secret access key", { type: "password" })}</div>`}
      ${fields.place && field("passphrase", "Passphrase", { type: "password", hint: "Encrypts the backups. Keep it outside the cluster." })}
      ${fields.place && !fields.keepAll && field("keep", "Backups to keep", { type: "number", hint: "Older ones are deleted. Existing schedules are not changed.", more: { min: 1, placeholder: "7" } })}
      ${fields.place && field("keepAll", "Never delete backups")}
      ${template.needs_domain && field("durable", "Durable responses", { type: "choice", options: [["", stack ? "As before" : "Default (no)"], ...YES_OR_NO], hint: `A failover loses no acknowledged HTTP write. ${LATENCY}` })}
      <${MoreFields}>
        ${!stack && field("name", "Stack", { more: { placeholder: template.name } })}
        ${template.ports.map(askPort)}
        ${field("protect", "Copies on a second node", { type: "choice", options: [["", "With three nodes, or as before"], ...YES_OR_NO] })}
        ${template.variables.filter((/** @type {any} */ one) => !one.is_required).map(ask)}
      <//>
    <//>
    <${Problem} error=${error} />
    ${plan &&
    html`<${Plan} objects=${plan.objects} warnings=${plan.warnings}>
      ${plan.addresses.length > 0 && html`<p>Stack ${plan.name} is served at ${plan.addresses.join(", ")}.</p>`}
      ${plan.wants.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${text}</p>`)}
      ${plan.protection.map((/** @type {string} */ text) => html`<p key=${text}>${prose(text)}</p>`)}
      ${plan.diff && html`<pre tabindex="0" aria-label="File changes">${plan.diff}</pre>`}
    <//>`}
    <${PlannedAction} planned=${Boolean(plan)} busy=${busy} label=${stack || plan?.diff ? "Update" : "Install"} run=${install} />
    <${Command} words=${["catalog", "install", template.id, ...(body.name ? ["--name", body.name] : []), ...(body.domain ? ["--domain", body.domain] : []), ...portFlags, ...durableFlags]} />
  </form>`;
}

/** @param {{answer: any}} props */
function Result({ answer: { name, addresses, logins, instructions, template, deploy: number } }) {
  const deploy = useDeploy(name, number).data;
  const { data: stack, error } = useLive(`/stacks/${part(name)}`, { every: 2 });
  const account = logins.map((/** @type {any} */ { name: variable, value }) => [variable, value === null ? "hidden from you" : html`<code>${value}</code> <${CopyButton} text=${value} />`]);
  return html`<${Panel} title=${`Stack ${name}`} actions=${html`<a class="button" href=${to("stacks", name)}>Open the stack</a>`}>
    <${Problem} error=${error} />
    <${Facts} rows=${[["Status", stack && html`<${StackStatus} stack=${stack} />`], ["Address", addresses.length > 0 && addresses.map((/** @type {string} */ url) => html`<div key=${url}>${link(url)}</div>`)], ...account]} />
    ${addresses.length > 0 && !logins.length && html`<p>The template specifies no login: see ${link(template.website) || "the app's manual"}. Log in as soon as it runs: many apps have a well-known default password, or make their first visitor the admin.</p>`}
    ${instructions && html`<pre class="last" tabindex="0" aria-label="The template's instructions">${instructions}</pre>`}
  <//>
  ${stack && deploy && html`<${Panel} title=${`Deploy #${number}`} kind="rollout" actions=${html`<${CancelDeploy} stack=${name} deploy=${deploy} />`}><${DeployHeadline} deploy=${deploy} /><${DeployResult} stack=${stack} deploy=${deploy} /><//>`}`;
}
