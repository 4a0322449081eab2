// The settings of an app. Values of variables are hidden until they are asked for.

import { HIDDEN } from "../../core/differences.js";
import { bytes, plural } from "../../core/format.js";
import { html, useState } from "../../core/html.js";
import { portRanges, rangeText } from "../../core/ranges.js";
import { Facts, Panel } from "../../parts/page.js";
import { Ago, Status } from "../../parts/state.js";

/** What the page shows elsewhere, or by name. */
const KNOWN =
  "name namespace image image_digest replicas running_replicas status service created_at updated_at containers env resources ports volumes secrets configs deployment_id deployment_message revision generation outdated_replicas deploy_watch_s warnings image_scans image_check durable_responses routes domains labels".split(
    " ",
  );

/** @param {any} value */
const isSet = (value) => value !== null && value !== false && value !== "" && !(typeof value === "object" && !Object.keys(value).length);
/** A value with its set fields in one line. @param {any} value @returns {string} */
const shown = (value) => {
  if (value === true) return "yes";
  if (Array.isArray(value)) return value.map(shown).join(", ");
  return typeof value === "object" ? linesOf(value).join(", ") : String(value);
};
/** A line for each set field of an object, or for each object of a list. @param {any} value @returns {string[]} */
function linesOf(value) {
  if (typeof value !== "object") return [shown(value)];
  if (Array.isArray(value)) return value.some((one) => typeof one === "object") ? value.map(shown) : [shown(value)];
  return Object.entries(value).filter(([, inner]) => isSet(inner)).map(([name, inner]) => `${name}: ${shown(inner)}`);
}

/** @param {{check: any}} props */
const NewImages = ({ check }) => html`
  ${check.new_images.map((/** @type {any} */ one) => html`<div><code class="value">${one.image}@${one.digest}</code></div>`)}
  ${check.problem ?? (check.new_images.length ? "found" : "none")}, checked <${Ago} at=${check.checked_at} />`;

/** @param {{app: any}} props */
export function Settings({ app }) {
  const [visible, setVisible] = useState(false);
  const variables = Object.entries(app.env);
  const more = Object.entries(app).filter(([name, value]) => !KNOWN.includes(name) && isSet(value));
  const { cpu, memory, cpu_limit: mostCpu, memory_limit: mostMemory } = app.resources;
  const show = variables.length > 0 && html`<button type="button" class="button" aria-pressed=${visible} onClick=${() => setVisible(!visible)}>${visible ? "Hide values" : "Show values"}</button>`;
  return html`
    <${Panel} title="General">
      <${Facts} rows=${[
        ["Image", html`<code>${app.image}</code>`],
        ["Digest", app.image_digest && html`<code class="value">${app.image_digest}</code>`],
        ["New images", app.image_check && html`<${NewImages} check=${app.image_check} />`],
        ["Load balancer", app.service],
        ["CPU", [cpu && `${plural(cpu, "core")} reserved`, mostCpu && `limit ${plural(mostCpu, "core")}`].filter(Boolean).join(", ") || "no limit"],
        ["Memory", [memory && `${bytes(memory)} reserved`, mostMemory && `limit ${bytes(mostMemory)}`].filter(Boolean).join(", ") || "no limit"],
        ["Image scan", app.image_scans?.length && app.image_scans.map((/** @type {any} */ scan) => html`<${Status} of=${scan.compliant === false ? "not compliant" : "compliant"} why=${scan.warnings?.join("; ")} tone=${scan.compliant === false ? "bad" : "good"} /> `)],
      ]} />
    <//>
    <${Panel} title="Environment" actions=${show}>
      ${variables.length
        ? html`<dl class="variables">
            ${variables.map(([name, value]) => html`<div key=${name}><dt><code>${name}</code></dt><dd><code>${visible ? String(value) : HIDDEN}</code></dd></div>`)}
          </dl>`
        : html`<p class="nothing">No variables.</p>`}
    <//>
    <div class="columns">
      <${Pairs} title="Volumes" rows=${app.volumes.map((/** @type {any} */ one) => [one.name, `${one.mount_path}${one.read_only ? ", read-only" : ""}`])} />
      <${Pairs} title="Secrets and config files" rows=${[...(app.secrets ?? []), ...(app.configs ?? [])].map((/** @type {any} */ one) => [one.name, one.env ? `variable ${one.env}` : (one.target ?? `/run/secrets/${one.name}`)])} />
      <${Pairs} title="Ports" rows=${portRanges(app.ports).map((/** @type {any} */ one) => [`${rangeText(one.container_port, one.count)}/${one.protocol}`, one.host_port ? `published on ${rangeText(one.host_port, one.count)}` : "inside the cluster only"])} />
    </div>
    <${Pairs} title="Labels" rows=${Object.entries(app.labels)} />
    <${Pairs} title="Advanced" rows=${more.map(([name, value]) => [name, linesOf(value).join("\n")])} />
  `;
}

/** @param {{title: string, rows: [string, string][]}} props */
const Pairs = ({ title, rows }) =>
  rows.length > 0 && html`<${Panel} title=${title}><dl class="variables">${rows.map(([name, value]) => html`<div key=${name + value}><dt>${name}</dt><dd><code>${value}</code></dd></div>`)}</dl><//>`;
