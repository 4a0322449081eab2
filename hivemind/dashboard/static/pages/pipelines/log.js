// The log of a run, which grows while it goes on.

import { get, withQuery } from "../../core/api.js";
import { html, useEffect, useState } from "../../core/html.js";
import { Command } from "../../parts/command.js";
import { useLines } from "../../parts/lines.js";

const READ_MS = 1000;
const MOST = 20000;

/** @param {string} line as "step: text" */
function lineOf(line) {
  const at = line.indexOf(": ");
  return at < 0 ? { text: line } : { source: line.slice(0, at), text: line.slice(at + 2) };
}

/** @param {{path: string, step: string, command: unknown[]}} props `step`: the only one that is shown; "" for all */
export function StepLog({ path, step, command }) {
  const lines = useLines(MOST);
  const [state, setState] = useState("Loading…");

  useEffect(() => {
    const last = { offset: 0, attempt: 0 };
    let timer = /** @type {ReturnType<typeof setTimeout> | undefined} */ (undefined);
    let gone = false;
    const read = async () => {
      let pause = READ_MS;
      try {
        const answer = await get(withQuery(path, { offset: last.offset }));
        if (gone) return;
        if (answer.attempt !== last.attempt) {
          // Another node has begun the run again.
          const begun = last.offset > 0;
          Object.assign(last, { attempt: answer.attempt, offset: 0 });
          lines.clear();
          if (begun) return void read();
        }
        lines.add(answer.lines.map(lineOf));
        last.offset = answer.next_offset;
        if (answer.lines.length) pause = 0;
        else if (answer.ended) return setState("Ended");
        setState(answer.message && !answer.ended ? `In progress: ${answer.message}` : "Live");
      } catch (error) {
        if (gone) return;
        setState(/** @type {Error} */ (error).message);
        pause = 5 * READ_MS;
      }
      timer = setTimeout(read, pause);
    };
    read();
    return () => {
      gone = true;
      clearTimeout(timer);
    };
  }, [path]);

  useEffect(() => lines.only(step), [step]);

  return html`<div class="logs">
    <div class="tools"><h2>Log${step && ` of ${step}`}</h2>${lines.saver(path.split("/")[3])}<span class=${`count status ${state === "Live" ? "good" : "quiet"}`} role="status">${state}</span></div>
    ${lines.box()}
    <${Command} words=${command} />
  </div>`;
}
