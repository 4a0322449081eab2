// Live logs.

import { withQuery } from "../core/api.js";
import { request } from "../core/connection.js";
import { html, useEffect, useState } from "../core/html.js";
import { Command } from "./command.js";
import { Check } from "./form.js";
import { Icon } from "./icon.js";
import { useLines } from "./lines.js";
import { useLogRange } from "./log-range.js";

const MOST = 5000;
const FIRST = 500;

/** Tells which lines have already come: after the connection was lost, a stream begins with the last ones again. */
function repetitions() {
  /** The time of the newest line of each container, and how many have it: times have milliseconds. @type {Map<string, {time: number, lines: number}>} */
  const newest = new Map();
  /** @type {typeof newest} */
  let known = new Map();
  const begin = () => {
    known = structuredClone(newest);
  };
  const has = (/** @type {string} */ container, /** @type {string} */ timestamp) => {
    const time = Date.parse(timestamp);
    const [old, last] = [known.get(container), newest.get(container)];
    if (old && (time < old.time || (time === old.time && old.lines-- > 0))) return true;
    if (!last || time >= last.time) newest.set(container, { time, lines: last?.time === time ? last.lines + 1 : 1 });
    return false;
  };
  return { begin, has };
}

/**
 * @param {object} props
 * @param {string} props.path of the logs, such as "/apps/web/logs"
 * @param {Record<string, unknown>} [props.parameters] more of the query
 * @param {unknown[]} [props.command] the words of the matching command
 * @param {any} [props.tools] beside the search
 */
export function Logs({ path, parameters = {}, command, tools }) {
  const lines = useLines(MOST);
  const [search, setSearch] = useState("");
  const [wanted, setWanted] = useState("");
  const [wrap, setWrap] = useState(true);
  const [state, setState] = useState("loading");
  const { fields: range, since, until } = useLogRange();
  const target = withQuery(path, { ...parameters, follow: true, since, until, tail: since || until ? MOST : FIRST, grep: wanted, ignore_case: wanted ? true : undefined });

  useEffect(() => {
    const timer = setTimeout(() => setWanted(search.trim()), 250);
    return () => clearTimeout(timer);
  }, [search]);

  useEffect(() => {
    const control = new AbortController();
    lines.clear();
    /** @type {import("./lines.js").Line[]} */
    let waiting = [];
    let drawing = 0;
    let rest = "";
    const repeated = repetitions();
    const again = () => {
      rest = "";
      repeated.begin();
    };
    const draw = () => {
      drawing = 0;
      lines.add(waiting);
      waiting = [];
      setState((now) => (now === "loading" ? "open" : now));
    };
    const take = (/** @type {string} */ text) => {
      const events = (rest + text).split("\n\n");
      rest = events.pop() ?? "";
      for (const event of events) {
        const data = event.split("\n").find((part) => part.startsWith("data: "));
        if (!data) continue;
        const { message, container, timestamp, stream } = JSON.parse(data.slice(6));
        if (repeated.has(container, timestamp)) continue;
        waiting.push({ text: message, source: container, time: timestamp, error: stream === "stderr" });
      }
      // Browsers draw nothing while the user looks at another tab.
      if (waiting.length > 2 * MOST) waiting = waiting.slice(-MOST);
      drawing ||= requestAnimationFrame(draw);
    };
    const quiet = setTimeout(() => setState((now) => (now === "loading" ? "open" : now)), 1500);
    setState("loading");
    request("GET", target, { headers: { accept: "text/event-stream" }, signal: control.signal, piece: take, again }).then(
      ({ status, body }) => setState(status < 400 ? "ended" : (body?.error?.message ?? `status ${status}`)),
      () => {},
    );
    return () => {
      control.abort();
      clearTimeout(quiet);
      cancelAnimationFrame(drawing);
    };
  }, [target]);

  const words = { loading: "Loading…", open: until ? "Selected range" : "Live", ended: "Ended" }[state];
  return html`<div class="logs">
    <div class="tools">
      <label class="search">
        <${Icon} name="search" />
        <input type="search" value=${search} placeholder="Search the logs" aria-label="Search the logs" onInput=${(/** @type {any} */ event) => setSearch(event.target.value)} />
        <kbd>/</kbd>
      </label>
      ${range} ${tools}
      <${Check} label="Wrap lines" value=${wrap} set=${setWrap} />
      ${lines.saver(path.split("/")[2])}
      <span class=${`count status ${state === "open" && !until ? "good" : "quiet"}`} role="status">${words ?? ""}</span>
    </div>
    ${!words && html`<p class="problem" role="alert">${state}</p>`}
    ${lines.box({ wrap })}
    ${command && html`<${Command} words=${command} />`}
  </div>`;
}
