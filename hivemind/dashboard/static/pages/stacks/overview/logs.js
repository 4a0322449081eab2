// The newest log lines of a stack. They are polled, because following a busy site's log would cost its node CPU time for each line.

import { part } from "../../../core/api.js";
import { timeOfDay } from "../../../core/format.js";
import { html } from "../../../core/html.js";
import { to } from "../../../core/router.js";
import { ESCAPES, colourOf } from "../../../parts/lines.js";
import { Panel } from "../../../parts/page.js";
import { Loading, Problem } from "../../../parts/state.js";
import { usePolled } from "./polling.js";

const SHOWN = 7;
const MAX_LINE_LENGTH = 500;
const MIN_POLL_S = 5;
/** Each poll reads the log of each container, so larger stacks are polled less often. */
const POLL_S_PER_CONTAINER = 1;
const LINE = /^(\S+) \| (\d{4}-\d\d-\d\dT[\d:.]+Z) (.*)$/s;

/** @param {{stack: any}} props */
export function RecentLogs({ stack }) {
  const containers = stack.services.reduce((/** @type {number} */ sum, /** @type {any} */ one) => sum + one.replicas, 0);
  const { data, error } = usePolled(`/stacks/${part(stack.name)}/logs`, Math.max(MIN_POLL_S, containers * POLL_S_PER_CONTAINER), () => ({ tail: SHOWN, timestamps: true }));
  /** @type {string[]} */
  const lines = data?.logs.split("\n").filter(Boolean).slice(-SHOWN) ?? [];
  const show = (/** @type {string} */ line) => {
    const [, source, time, text = line] = line.match(LINE) ?? [];
    return html`<div>${time && html`<time title=${time}>${timeOfDay(time)}</time><b class=${`colour-${colourOf(source)}`}>${source}</b>`}<span>${text.replace(ESCAPES, "").slice(0, MAX_LINE_LENGTH)}</span></div>`;
  };
  return html`<${Panel} title="Latest logs" kind="recent" actions=${html`<a class="more" href=${to("stacks", stack.name, "logs")}>All logs</a>`}>
    <${Problem} error=${error} />
    ${data ? html`<div class="lines" tabindex="0" role="log" aria-live="off" aria-label="Latest logs">${lines.map(show)}</div>` : !error && html`<${Loading} />`}
  <//>`;
}
