// A terminal in a container.

import { pageUrl, socketPath } from "../core/connection.js";
import { html, useLayoutEffect, useMemo, useRef, useState } from "../core/html.js";

/** The best shell that the image has. */
const SHELL = ["sh", "-c", "exec $(command -v bash || command -v ash || echo sh)"];

const TRIES = 3;
const PAUSE_MS = 700;

/** @param {{id: string, container?: string}} props `id` of a replica; `container`: the name of a sidecar */
export function Terminal({ id, container = "" }) {
  const frame = useRef(/** @type {HTMLIFrameElement | null} */ (null));
  const [state, setState] = useState("Connecting…");
  const [round, setRound] = useState(0);
  // Of the node to which the page is connected now.
  const source = useMemo(() => pageUrl("terminal/frame.html").href, [id, container, round]);

  // Before the frame is loaded, which tells its size at once.
  useLayoutEffect(() => {
    const screen = () => frame.current?.contentWindow;
    const origin = new URL(source).origin;
    const show = (/** @type {object} */ message) => screen()?.postMessage(message, origin);
    /** @type {WebSocket | null} */
    let socket = null;
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let retry;
    const connect = (/** @type {number} */ columns, /** @type {number} */ rows, tries = TRIES) => {
      const url = socketPath(`/containers/${encodeURIComponent(id)}/exec`);
      const parameters = { command: JSON.stringify(SHELL), tty: "true", columns, rows, ...(container && { container }) };
      for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, String(value));
      socket = new WebSocket(url);
      socket.binaryType = "arraybuffer";
      let [opened, exited] = [false, false];
      socket.onopen = () => {
        opened = true;
        setState("");
        show({ clear: true, focus: true });
      };
      socket.onmessage = ({ data }) => {
        if (typeof data !== "string") return show({ output: new Uint8Array(data).subarray(1) });
        exited = true;
        setState(`The shell exited with status ${JSON.parse(data).exit_code}.`);
      };
      socket.onclose = ({ reason }) => {
        if (opened || tries === 1) exited || setState(reason || "No connection to the container.");
        else retry = setTimeout(() => connect(columns, rows, tries - 1), PAUSE_MS);
      };
    };
    const listen = (/** @type {MessageEvent} */ { source: from, data }) => {
      if (from !== screen()) return;
      if (data.type === "resize" && socket === null) connect(data.columns, data.rows);
      else if (socket?.readyState !== WebSocket.OPEN) return;
      else if (data.type === "input") socket.send(JSON.stringify({ type: "stdin", data: data.data }));
      else socket.send(JSON.stringify(data));
    };
    addEventListener("message", listen);
    return () => {
      removeEventListener("message", listen);
      clearTimeout(retry);
      if (socket) socket.onclose = null;
      socket?.close();
    };
  }, [id, container, round]);

  return html`<div class="terminal">
    ${state &&
    html`<p role="status">
      ${state} ${state !== "Connecting…" && html`<button type="button" class="button" onClick=${() => setRound(round + 1)}>Connect again</button>`}
    </p>`}
    <iframe key=${`${id} ${container} ${round}`} ref=${frame} src=${source} title=${`Terminal in ${id}`}></iframe>
  </div>`;
}
