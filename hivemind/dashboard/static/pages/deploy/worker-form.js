// Adds a worker or a cron job that extends a service of a stack.

import { part, patch } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { goAfter, to } from "../../core/router.js";
import { Command } from "../../parts/command.js";
import { note } from "../../parts/dialog.js";
import { Field, useAttempt, useFields } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { changedSpec, flagsOf, text, words } from "../../parts/settings.js";
import { forService, setCommand, settingsPath } from "../../parts/stack-settings.js";
import { Loading, Problem } from "../../parts/state.js";
import { requireNewService } from "../../parts/workloads.js";

/** @type {import("../../parts/settings.js").Settings} */
const PATCH = { schedule: text("schedule", "--schedule"), zone: text("time_zone", "--time-zone", "UTC"), args: words("args") };

/** @param {{stack: string, isScheduled: boolean}} props */
export function WorkerForm({ stack, isScheduled }) {
  const { values, field, reset } = useFields({ name: isScheduled ? "cron" : "worker", parent: "", schedule: "", zone: "UTC", args: "" });
  const [state, settings] = [useLive(`/stacks/${part(stack)}`), useLive(settingsPath(stack))];
  const { attempt, busy, error } = useAttempt();
  const failure = state.error ?? settings.error;
  if (!state.data || !settings.data) return failure ? html`<${Problem} error=${failure} />` : html`<${Loading} />`;
  const others = [...settings.data.databases, ...settings.data.services.filter((/** @type {any} */ one) => one.extends)].map((one) => one.name);
  /** @type {string[]} */
  const parents = state.data.services.map((/** @type {any} */ one) => one.name).filter((/** @type {string} */ one) => !others.includes(one));
  const [name, parent] = [values.name.trim().toLowerCase(), values.parent || (parents.includes("web") ? "web" : parents[0]) || ""];
  const add = async () => {
    requireNewService(settings.data, name);
    const answer = await patch(settingsPath(stack), forService(name, { extends: parent, patch: await changedSpec(PATCH, {}, values) }));
    for (const warning of answer.warnings ?? []) note(warning);
  };
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    return attempt(() => goAfter(add(), to("stacks", stack)), { noted: true });
  };
  return html`<form class="deploy" onSubmit=${submit}>
    <${Panel} title=${isScheduled ? "Cron job" : "Worker"}>
      <div class="pair">
        ${field("name", "Name", { required: true })}
        <${Field} label="Extends" type="choice" required value=${parent} set=${(/** @type {string} */ one) => reset({ ...values, parent: one })} options=${parents.length ? parents : [["", "Deploy a service first"]]}
          hint="It shares that service's image, variables and databases, through every deploy and rollback." />
        ${isScheduled && field("schedule", "Schedule", { required: true, hint: "Such as */5 * * * * or @daily." })}
        ${isScheduled && field("zone", "Time zone", { hint: "For the schedule, such as Europe/Berlin." })}
      </div>
      ${field("args", "Command", { required: true, type: "area", more: { rows: 1, autofocus: true }, hint: "Replaces the service's command (CMD). Quote its words as in a shell." })}
    <//>
    <${Problem} error=${error ?? failure} />
    <div class="actions"><button type="submit" class="button primary" disabled=${busy}>Add</button></div>
    <${Command} words=${setCommand(stack, name || "NAME", ["--extends", parent || "SERVICE", ...flagsOf(PATCH, {}, values)])} />
  </form>`;
}
