// Where alerts are sent.

import { part, post } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { actions } from "../../parts/columns.js";
import { Action, Delete, note } from "../../parts/dialog.js";
import { Field } from "../../parts/form.js";
import { SecretField } from "../../parts/secret-field.js";
import { commas, text } from "../../parts/settings.js";
import { SpecAction, replace } from "../../parts/spec.js";
import { Empty } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** The ways to a receiver, each a field of its spec. @type {Record<string, string>} */
const WAYS = { email: "Email", slack: "Slack or Mattermost", discord: "Discord", telegram: "Telegram", ntfy: "ntfy", webhook: "Webhook", alertmanager: "Alertmanager", heartbeat: "Heartbeat" };

/** @param {any} one */
const wayOf = (one) => Object.keys(WAYS).find((way) => one[way]) ?? "webhook";

/** @param {any} one */
const addressOf = (one) => one.email?.to.join(", ") ?? one.telegram?.chat_id ?? one.ntfy?.topic ?? (one[wayOf(one)].url || `secret ${one[wayOf(one)].secret}`);

/** @param {string} name */
async function test(name) {
  const { taken, message } = await post(`/alert-receivers/${part(name)}/test`);
  note(message, { bad: !taken });
}

/** @type {import("../../parts/settings.js").Settings} */
const RECEIVER = {
  name: text("name"),
  severity: text("min_severity", undefined, "info"),
  namespaces: commas("namespaces"),
  to: commas("email.to"),
  from: text("email.from"),
  server: text("email.server"),
  tls: text("email.tls", undefined, "starttls"),
  emailLogin: text("email.secret"),
  tokenUrl: text("email.oauth2.token_url"),
  clientId: text("email.oauth2.client_id"),
  scope: text("email.oauth2.scope"),
  slack: text("slack.secret"),
  discord: text("discord.secret"),
  bot: text("telegram.secret"),
  chat: text("telegram.chat_id"),
  topic: text("ntfy.topic"),
  ntfy: text("ntfy.url"),
  ntfyLogin: text("ntfy.secret"),
  monitor: text("heartbeat.secret"),
  interval: text("heartbeat.interval"),
  webhook: text("webhook.url"),
  webhookLogin: text("webhook.secret"),
  alertmanager: text("alertmanager.url"),
  alertmanagerLogin: text("alertmanager.secret"),
};

/** @param {any} field @param {string} way */
const fields = (field, way) => html`<div class="pair">
  ${way === "email" &&
  html`${field("to", "To", { required: true, hint: "Comma-separated addresses." })} ${field("from", "From", { required: true })} ${field("server", "Mail server", { required: true, hint: "Such as smtp.example.com:587." })}
    ${field("tls", "Encryption", { type: "choice", options: [["starttls", "STARTTLS"], ["tls", "TLS"], ["off", "none"]] })} ${field("emailLogin", "Credentials secret", { as: SecretField, hint: "Optional. Its value is user:password, or the OAuth 2 client secret." })}
    ${field("tokenUrl", "OAuth 2 token endpoint", { type: "url", hint: "Only for servers that do not accept passwords, such as Microsoft 365." })} ${field("clientId", "OAuth 2 client ID")} ${field("scope", "OAuth 2 scope")}`}
  ${way === "slack" && field("slack", "Webhook URL secret", { as: SecretField, required: true, hint: "Its value is the URL of a Slack or Mattermost incoming webhook." })}
  ${way === "discord" && field("discord", "Webhook URL secret", { as: SecretField, required: true, hint: "Its value is the URL of a channel's webhook." })}
  ${way === "telegram" && html`${field("bot", "Bot token secret", { as: SecretField, required: true })} ${field("chat", "Chat ID", { required: true, hint: "The chat's number, or @name of a channel." })}`}
  ${way === "ntfy" && html`${field("topic", "Topic", { required: true })} ${field("ntfy", "Server", { type: "url", hint: "https://ntfy.sh by default." })} ${field("ntfyLogin", "Credentials secret", { as: SecretField, hint: "Optional. An access token, or user:password." })}`}
  ${way === "heartbeat" && html`${field("monitor", "Monitor URL secret", { as: SecretField, required: true, hint: "The monitor alerts when the cluster stops calling this URL." })} ${field("interval", "Interval", { hint: "1m by default." })}`}
  ${way === "webhook" && html`${field("webhook", "URL", { type: "url", hint: "Leave empty if the secret contains the URL." })} ${field("webhookLogin", "Credentials secret", { as: SecretField, hint: "user:password, a token, or a whole Authorization header." })}`}
  ${way === "alertmanager" && html`${field("alertmanager", "URL", { type: "url", required: true, hint: "Such as http://alertmanager:9093." })} ${field("alertmanagerLogin", "Credentials secret", { as: SecretField, hint: "Optional." })}`}
  ${field("severity", "Alerts", { type: "choice", options: [["info", "all"], ["warning", "warning and critical"], ["critical", "critical only"]] })} ${field("namespaces", "Namespaces", { hint: "Comma-separated. Leave empty for all namespaces." })}
</div>`;

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Receiver", value: (one) => one.name },
  { title: "Type", value: (one) => WAYS[wayOf(one)] },
  { title: "Address", value: addressOf },
  { title: "Alerts", value: (one) => (one.min_severity === "info" ? "all" : one.min_severity === "warning" ? "warnings and critical" : "critical") },
  { title: "Namespaces", value: (one) => one.namespaces?.join(", ") || "all" },
  actions(
    (one) => html`<${Action} needs="POST /alert-receivers/{receiver_name}/test" label="Test" run=${() => test(one.name)} />
      <${SpecAction} needs="PUT /alert-receivers/{receiver_name}" label="Edit" title=${`Edit ${one.name}`} settings=${RECEIVER} fields=${(/** @type {any} */ field) => fields(field, wayOf(one))} spec=${one} save=${(/** @type {any} */ spec, /** @type {any} */ known) => replace(`/alert-receivers/${part(one.name)}`, spec, known)} command=${["alert-receiver", "update", one.name]} done=${`${one.name} updated`} />
      <${Delete} needs="DELETE /alert-receivers/{receiver_name}" name=${one.name} about="Alerts are no longer sent to it." command=${["alert-receiver", "delete", one.name]} path=${`/alert-receivers/${part(one.name)}`} />`,
  ),
];

export function NewReceiver() {
  const [way, setWay] = useState("email");
  const create = (/** @type {any} */ spec) => {
    // What was entered for another way before the present one was chosen.
    const others = Object.keys(WAYS).filter((one) => one !== way && spec[way]);
    return post("/alert-receivers", Object.fromEntries(Object.entries(spec).filter(([name]) => !others.includes(name))));
  };
  const all = (/** @type {any} */ field) => html`<div class="pair">
      ${field("name", "Name", { required: true, more: { autofocus: true } })} <${Field} label="Type" type="choice" options=${Object.entries(WAYS)} value=${way} set=${setWay} />
    </div>
    ${fields(field, way)}`;
  return html`<${SpecAction} needs="POST /alert-receivers" label="New receiver" kind="primary" icon="deploy" settings=${RECEIVER} fields=${all} spec=${{ min_severity: "warning" }} save=${create} command=${["alert-receiver", "create"]} done="Receiver created" />`;
}

export function Receivers() {
  const { rows, error } = useRows("/alert-receivers");
  return html`<${Table} label="receivers" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ one) => one.name}
    empty=${html`<${Empty} title="No receivers yet."><p>Add one to get alerts by email, chat, webhook or Alertmanager.</p><//>`} />`;
}
