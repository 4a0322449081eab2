// The alerts, who gets them, and silences.

import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { may } from "../core/session.js";
import { Alerts as Rows } from "../parts/alerts.js";
import { Panel, TabbedPage } from "../parts/page.js";
import { Empty, Loading, Problem } from "../parts/state.js";
import { NewReceiver, Receivers } from "./alerts/receivers.js";
import { NewSilence, Silences } from "./alerts/silences.js";

const TABS = [
  { path: "", name: "Active", needs: "GET /alerts", show: Active, command: ["alert", "ls"] },
  { path: "silences", name: "Silences", needs: "GET /silences", show: Silences, add: NewSilence, command: ["silence", "ls"] },
  { path: "receivers", name: "Receivers", needs: "GET /alert-receivers", show: Receivers, add: NewReceiver, command: ["alert-receiver", "ls"] },
];

/** @param {{path: string[]}} props */
export const Alerts = ({ path: [open] }) => html`<${TabbedPage} title="Alerts" page="alerts" tabs=${TABS} open=${open} />`;

function Active() {
  const { rows, error } = useRows("/alerts");
  const active = rows?.filter((alert) => alert.status !== "resolved");
  if (!active) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  return html`<${Problem} error=${error} />
    ${active.length
      ? html`<${Panel} title="Active alerts" kind="warns"><${Rows} rows=${active} /><//>`
      : html`<${Empty} title="No active alerts.">
          <p>Alerts are raised and resolved automatically.</p>
          ${may("POST /alert-receivers") && html`<a class="button" href="alerts/receivers">Set up notifications</a>`}
        <//>`}`;
}
