// The state of a thing: a coloured dot and a word, and the reason where there is one.

import { ago, duration, exactly, words } from "../core/format.js";
import { html, useEffect, useState } from "../core/html.js";

const GOOD = "running ready healthy completed alive succeeded success active ok valid resolved done connected online survives";
const BAD = "failed lost unhealthy critical unreachable rolled_back engine_unavailable disk_full degraded error refused offline";
const QUIET = "stopped exited scaled_down pending unknown none info acknowledged suspended skipped cancelled canceled left waiting blocked unused disabled";

/** @param {string} status */
export function tone(status) {
  const has = (/** @type {string} */ list) => list.split(" ").includes(status);
  return has(GOOD) ? "good" : has(BAD) ? "bad" : has(QUIET) ? "quiet" : "busy";
}

/** Text of the cluster, in which `words` are code. @param {string} text */
export const prose = (text) => text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

/** A message without its last clauses, from the first that names a command. Pages have buttons for these. @param {string} text */
export function withoutCommands(text) {
  const before = text.split("`hivemind ")[0];
  return before === text ? text : before.slice(0, Math.max(0, ...["; ", ": ", ". "].map((mark) => before.lastIndexOf(mark))));
}

/** @param {{of: string, why?: string, tone?: string}} props `why`: the reason, shown beside the word */
export const Status = ({ of, why, tone: given }) =>
  html`<span class=${`status ${given ?? tone(of)}`} title=${why || null}
    ><span class="word">${words(of)}</span>${why && html` <span class="why">${prose(why)}</span>`}</span
  >`;

/** The state of a run, which is green only when it has succeeded. @param {{of: string, why?: string}} props */
export const RunStatus = ({ of, why }) => html`<${Status} of=${of} why=${why} tone=${of === "running" ? "busy" : undefined} />`;

/** How long ago something was, kept up to date. @param {{at: string | null | undefined}} props */
export function Ago({ at }) {
  const [, render] = useState({});
  useEffect(() => {
    const timer = setInterval(() => render({}), 10000);
    return () => clearInterval(timer);
  }, []);
  return at ? html`<time datetime=${at} title=${exactly(at)}>${ago(at)}</time>` : "–";
}

/**
 * How long something took, or has taken until now.
 * @param {{from: string, seconds: number | null, running: boolean}} props `seconds`: null if its end is unknown
 */
export function Duration({ from, seconds, running }) {
  const [, render] = useState({});
  useEffect(() => {
    if (!running) return;
    const timer = setInterval(() => render({}), 1000);
    return () => clearInterval(timer);
  }, [running]);
  return duration(seconds ?? (Date.now() - Date.parse(from)) / 1000);
}

/**
 * A part of a whole, as a bar. `load`: a high share is a warning.
 * @param {{part: number, whole: number, label: string, text?: string, load?: boolean}} props
 */
export const Meter = ({ part, whole, label, text, load = false }) => {
  const share = whole ? Math.min(1, Math.max(0, part / whole)) : 0;
  return html`<span class="meter" role="img" aria-label=${`${label}: ${text ?? `${part} of ${whole}`}`}
    ><span class="track"><span class=${load && share > 0.9 ? "fill full" : "fill"} style=${{ width: `${100 * share}%` }}></span></span
    ><span class="text">${text ?? `${part}/${whole}`}</span></span
  >`;
};

/** Where a page has nothing to show: what is missing, and the next step. @param {{title: string, children?: any}} props */
export const Empty = ({ title, children }) => html`<div class="empty"><p class="title">${title}</p>${children}</div>`;

/** Why there is nothing to show, or what is shown is old. @param {{error: Error | null, children?: any}} props */
export const Problem = ({ error }) => error && html`<p class="problem" role="alert">${prose(error.message)}</p>`;

/** Grey bars while the first answer is on its way. */
export const Loading = () => html`<div class="loading" role="status" aria-label="Loading"><i></i><i></i><i></i></div>`;
