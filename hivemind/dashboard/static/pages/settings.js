// The settings of the cluster, by section.

import { del, part, put } from "../core/api.js";
import { exactDuration, words } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useRows } from "../core/live.js";
import { Action } from "../parts/dialog.js";
import { Check, Field } from "../parts/form.js";
import { Icon } from "../parts/icon.js";
import { Page, Panel } from "../parts/page.js";
import { Loading, Problem, prose } from "../parts/state.js";

const FINE = ["scheduler", "overlay"];

export function Settings() {
  const { rows, error } = useRows("/config");
  const [search, setSearch] = useState("");
  const wanted = search.trim().toLowerCase();
  const shown = rows?.filter((one) => `${one.key} ${one.description}`.toLowerCase().includes(wanted)) ?? [];
  /** @type {Map<string, any[]>} */
  const sections = new Map();
  for (const one of shown) {
    const name = one.key.split(".")[0];
    sections.set(name, [...(sections.get(name) ?? []), one]);
  }
  // First what most clusters set.
  const ordered = [...sections].sort(([one], [other]) => Number(FINE.includes(one)) - Number(FINE.includes(other)) || one.localeCompare(other));
  return html`<${Page} title="Settings" about="These apply to the whole cluster, and changes take effect immediately." command=${["admin", "config", "get"]}>
    <${Problem} error=${error} />
    ${rows
      ? html`<div class="tools"><label class="search"><${Icon} name="search" /><input type="search" value=${search} placeholder="Search settings" aria-label="Search settings" onInput=${(/** @type {any} */ event) => setSearch(event.target.value)} /><kbd>/</kbd></label></div>`
      : !error && html`<${Loading} />`}
    ${rows && !shown.length && html`<p class="nothing">No settings match.</p>`}
    ${ordered.map(
      ([name, settings]) => html`<${Panel} key=${name} title=${words(name)} kind="settings">
        <ul>${settings.map((one) => html`<${Setting} key=${one.key} setting=${one} />`)}</ul>
      <//>`,
    )}
  <//>`;
}

const ACRONYMS = /\b(acme|api|ca|cpu|dns|hsts|https?|ip|mtu|otlp|tls|ttl|url)\b/g;

/** The label of a setting in its section: "scheduler.cpu_overcommit" → "CPU overcommit". @param {string} key */
function labelOf(key) {
  if (key.endsWith(".require_totp")) return "Require two-factor authentication";
  const text = key.slice(key.indexOf(".") + 1).replace(/_s$/, "").replace(/[._]/g, " ").replace(ACRONYMS, (word) => word.toUpperCase());
  return text[0].toUpperCase() + text.slice(1);
}

/** @param {any} value @param {string} key that of times in seconds ends with _s */
const shownValue = (value, key) => (key.endsWith("_s") && typeof value === "number" ? exactDuration(value) : value === true ? "on" : value === false ? "off" : value === null || value === "" ? "none" : String(value));

/** The value that a text means, of the same type as the present one. @param {string | boolean} text @param {any} present */
function settingOf(text, present) {
  if (typeof text === "boolean" || typeof present !== "number") return text;
  const value = Number(text);
  return text.trim() && Number.isFinite(value) ? value : text;
}

/** @param {{setting: any}} props */
function Setting({ setting }) {
  const { key, value, expected, description } = setting;
  const [text, setText] = useState(/** @type {string | boolean} */ (""));
  const yesNo = typeof value === "boolean";
  const path = `/config/${part(key)}`;
  return html`<li>
    <div>
      <p><b>${labelOf(key)}</b> <code class="faint">${key}</code></p>
      <p class="meaning">${prose(description)}</p>
    </div>
    <div class="actions">
      <span class=${setting.set_at ? "value changed" : "value"}>${shownValue(value, key)}</span>
      ${setting.set_at &&
      html`<${Action} needs="DELETE /config/{key}" label="Reset" title=${`Reset ${key}?`} about=${`The default is ${shownValue(setting.default, key)}.`} command=${["admin", "config", "unset", key]} run=${() => del(path)} done=${`${key} reset`} />`}
      <${Action} needs="PUT /config/{key}" label="Change" title=${key} about=${prose(description)} command=${["admin", "config", "set", key, yesNo ? String(text) : text || '""']} opened=${() => setText(yesNo ? value : String(value ?? ""))}
        run=${() => put(path, { value: settingOf(text, value) })} done=${`${key} updated`}>
        ${yesNo ? html`<${Check} label="On" value=${text} set=${setText} />` : html`<${Field} label="Value" value=${text} set=${setText} hint=${`Expected: ${expected}`} more=${{ autofocus: true }} />`}
      <//>
    </div>
  </li>`;
}
