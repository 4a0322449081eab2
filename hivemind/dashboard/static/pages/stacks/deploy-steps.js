// The steps of a deploy with their durations, and the live log of the running step.

import { get, part } from "../../core/api.js";
import { html, useEffect, useState } from "../../core/html.js";
import { may } from "../../core/session.js";
import { withoutEscapes } from "../../parts/lines.js";

const READ_MS = 1500;
const LINES = 100;
/** @type {Record<string, string>} */
const SYMBOLS = { succeeded: "✓", failed: "✕", cancelled: "–" };

/** @param {number} seconds */
function formatDuration(seconds) {
  const whole = Math.round(seconds);
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  return whole < 60 ? `${whole} s` : `${Math.floor(whole / 60)} min ${whole % 60} s`;
}

/** @param {{since: string}} props */
function Elapsed({ since }) {
  const [, render] = useState({});
  useEffect(() => {
    const timer = setInterval(() => render({}), 1000);
    return () => clearInterval(timer);
  }, []);
  const seconds = Math.max(0, Math.floor((Date.now() - Date.parse(since)) / 1000));
  return seconds < 10 ? `${seconds} s` : formatDuration(seconds);
}

/** Nodes before 0.9.0 report no steps. @param {{steps?: any[]}} props */
export const DeploySteps = ({ steps = [] }) =>
  steps.length > 0 &&
  html`<ol class="deploy-steps" aria-label="Steps">
    ${steps.map(({ name, status, started_at: since, duration_seconds: seconds }, at) => html`<li key=${at} class=${`is-${status}`} aria-current=${status === "running" ? "step" : null}>
      <span class="mark" aria-hidden="true">${SYMBOLS[status]}</span><b>${name[0].toUpperCase()}${name.slice(1)}</b><span class="unseen">${` ${status} `}</span>
      <span class="faint">${status === "running" ? html`<${Elapsed} since=${since} />` : seconds !== null && formatDuration(seconds)}</span>
    </li>`)}
  </ol>`;

/**
 * The last lines of a log, which is read again and again.
 * @param {{open: () => () => Promise<string[]>}} props `open` returns the function that reads the lines
 */
function Tail({ open }) {
  const [text, setText] = useState("");
  useEffect(() => {
    const read = open();
    let timer = /** @type {ReturnType<typeof setTimeout> | undefined} */ (undefined);
    let isShown = true;
    const poll = async () => {
      const lines = await read().catch((error) => [`The log is unavailable: ${error.message}`]);
      if (!isShown) return;
      setText(withoutEscapes(lines.join("\n")));
      timer = setTimeout(poll, READ_MS);
    };
    poll();
    return () => {
      isShown = false;
      clearTimeout(timer);
    };
  }, []);
  return text && html`<pre tabindex="0" class="last live-log" role="log" aria-live="off" aria-label="Live log"><span>${text}</span></pre>`;
}

/** The output of the containers that the running step has started. @param {{stack: string, steps?: any[]}} props */
export function ContainerLog({ stack, steps = [] }) {
  const containers = /** @type {string[]} */ (steps.flatMap((step) => step.containers)).sort();
  const readOne = async (/** @type {string} */ id) => {
    const { logs } = await get(`/containers/${part(id)}/logs`, { tail: containers.length > 1 ? 3 : LINES });
    return logs.split("\n").filter(Boolean).map((/** @type {string} */ line) => (containers.length > 1 ? `${id} | ${line}` : line));
  };
  const read = async () => (await Promise.all(containers.map(readOne))).flat();
  return containers.length > 0 && may("GET /containers/{container_id}/logs", stack) && html`<${Tail} key=${containers.join()} open=${() => read} />`;
}

/** The output of a build in progress. @param {{stack: string, entry: any}} props */
export function BuildLog({ stack, entry }) {
  const open = () => {
    let [offset, attempt, lines] = [0, 0, /** @type {string[]} */ ([])];
    return async () => {
      const answer = await get(`/stacks/${part(stack)}/history/${part(entry.id)}/log`, { offset });
      // Another node has begun the run again, with a new log.
      const isRestarted = offset > 0 && answer.attempt !== attempt;
      const added = answer.lines.map((/** @type {string} */ line) => line.slice(line.indexOf(": ") + 2));
      [offset, attempt, lines] = isRestarted ? [0, answer.attempt, []] : [answer.next_offset, answer.attempt, [...lines, ...added].slice(-LINES)];
      return lines;
    };
  };
  return entry.status === "building" && may("GET /apps/{app_name}/logs", stack) && html`<${Tail} key=${entry.id} open=${open} />`;
}
