// All requests of the page over one WebSocket (api/dispatch/request_socket.py). When its node ends or loses its leader, the page goes on with another.

import { Store } from "./store.js";
import { expired, greeting, token } from "./session.js";

const CONNECT_MS = 4000;
const QUIET_MS = 8000;
const ANSWER_MS = 5000;
const MAX_PAUSE_MS = 10000;
const PROBE_MS = 3000;
const REFUSED = 4401;
const SERVERS = "hivemind.servers";

/**
 * @typedef {object} Reply
 * @property {number} status
 * @property {any} body
 * @property {string | null} tag
 * @property {number} index
 */

/**
 * @typedef {object} Pending
 * @property {object} message
 * @property {(reply: Reply) => void} resolve
 * @property {(error: Error) => void} reject
 * @property {((text: string) => void) | undefined} piece
 * @property {(() => void) | undefined} again
 */

/** "connecting" until the first success, then "open" or "lost". */
export const state = new Store("connecting");

const own = document.baseURI;
/** @type {Map<number, Pending>} */
const pending = new Map();
/** @type {WebSocket | null} */
let socket = null;
let open = false;
let server = own;
let number = 0;
let failures = 0;
let heard = 0;
/** @type {ReturnType<typeof setTimeout> | undefined} */
let retry;

/** The URL of the API at the node to which the page is connected. @param {string} path */
export const apiUrl = (path) => new URL(`api${path}`, server);

/** The URL of a page at that node. @param {string} path */
export const pageUrl = (path) => new URL(path, server);

/** @param {string} url */
const socketUrl = (url) => {
  const made = new URL(url);
  made.protocol = made.protocol.replace("http", "ws");
  return made;
};

/** The URL of another WebSocket of the API. @param {string} path */
export function socketPath(path) {
  const url = socketUrl(apiUrl(path).href);
  url.searchParams.set("token", token.value ?? "");
  return url;
}

/** @returns {string[]} */
function servers() {
  const known = greeting.value?.servers ?? JSON.parse(localStorage.getItem(SERVERS) ?? "[]");
  return [own, ...known.filter((/** @type {string} */ one) => new URL(one).host !== new URL(own).host).map((/** @type {string} */ one) => `${one}/`)];
}

function connect() {
  clearTimeout(retry);
  if (token.value === null || socket !== null) return;
  const made = new WebSocket(socketPath("/requests"));
  // Longer after each failure, because a busy node is slow, not dead.
  const late = setTimeout(() => drop(made), CONNECT_MS * (1 + failures));
  socket = made;
  made.onmessage = (event) => {
    if (socket !== made) return;
    heard = Date.now();
    clearTimeout(late);
    receive(JSON.parse(event.data));
  };
  made.onclose = (event) => {
    clearTimeout(late);
    if (socket === made) closed(event.code);
  };
}

/** Gives up a connection without waiting for its end. @param {WebSocket} made @param {number} [code] @param {string} [next] */
function drop(made, code = 0, next) {
  if (socket !== made) return;
  made.onclose = null;
  made.close();
  closed(code, next);
}

/** @param {number} code @param {string} [next] the server to use; by default they take turns */
async function closed(code, next) {
  const wasOpen = open;
  socket = null;
  open = false;
  if (token.value === null) return;
  const ended = code === REFUSED || (!wasOpen && (await refused()));
  // The user has logged in again meanwhile, or the network has come back.
  if (socket !== null) return;
  if (ended) return expired.set(true);
  if (state.value === "open") state.set("lost");
  failures = wasOpen ? 0 : failures + 1;
  const all = servers();
  server = next ?? all[(all.indexOf(server) + 1) % all.length];
  const round = Math.floor(failures / all.length);
  retry = setTimeout(connect, Math.min(MAX_PAUSE_MS, 100 * 3 ** round) * (0.75 + Math.random() / 2));
}

/** Browsers hide why a WebSocket was refused, so an ordinary request checks the token. */
async function refused() {
  try {
    const headers = { Authorization: `Bearer ${token.value}` };
    return (await fetch(apiUrl("/auth/api-keys?limit=1"), { headers, signal: AbortSignal.timeout(CONNECT_MS) })).status === 401;
  } catch {
    return false;
  }
}

/** The node closes the connection of an ended login only at its next heartbeat. Until then, the page would look live. */
async function checkLogin() {
  const made = socket;
  if (made !== null && (await refused())) drop(made, REFUSED);
}

/** Moves from a stale node to one that has a leader. Without one, the page stays, because stale data helps in an outage. */
async function leaveStale() {
  const made = socket;
  if (made === null || !open || !greeting.value?.stale) return;
  const probes = servers()
    .filter((one) => one !== server)
    .map(async (one) => {
      // Nodes before 0.6.0 have no readiness check.
      const { ok, headers } = await fetch(new URL("api/health", one), { cache: "no-store", signal: AbortSignal.timeout(PROBE_MS) });
      if (!ok || !headers.get("X-Hivemind-Leader") || headers.has("X-Hivemind-Stale")) throw new Error(`${one} is stale`);
      return one;
    });
  const current = await Promise.any(probes).catch(() => null);
  if (current !== null && greeting.value?.stale) drop(made, 0, current);
}

/** @param {any} message */
function receive(message) {
  if (message.greeting) {
    greeting.set(message.greeting);
    localStorage.setItem(SERVERS, JSON.stringify(message.greeting.servers));
    if (!open) {
      open = true;
      failures = 0;
      state.set("open");
      for (const one of pending.values()) {
        one.again?.();
        send(one.message);
      }
    }
    leaveStale();
    return;
  }
  const one = pending.get(message.id);
  if (!one) return;
  if (message.piece !== undefined) return one.piece?.(message.piece);
  pending.delete(message.id);
  if (message.status === 401) checkLogin();
  one.resolve({ status: message.status, body: message.body, tag: message.tag, index: message.index });
}

/** @param {object} message */
function send(message) {
  if (open) socket?.send(JSON.stringify(message));
}

/**
 * Sends a request, also again after the connection was lost: changes have an Idempotency-Key, so they happen once.
 * @param {string} method
 * @param {string} path below /api, with the query
 * @param {{body?: unknown, headers?: Record<string, string>, signal?: AbortSignal, piece?: (text: string) => void, again?: () => void}} [options]
 *   `piece` gets the parts of a stream; `again` is called before the stream begins again
 * @returns {Promise<Reply>}
 */
export function request(method, path, { body, headers = {}, signal, piece, again } = {}) {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) return reject(new DOMException("aborted", "AbortError"));
    const id = ++number;
    const key = method === "GET" ? {} : { "idempotency-key": unique() };
    const message = { id, method, path, body, headers: { ...key, ...headers } };
    pending.set(id, { message, resolve, reject, piece, again });
    signal?.addEventListener("abort", () => {
      if (!pending.delete(id)) return;
      send({ id, cancel: true });
      reject(new DOMException("aborted", "AbortError"));
    });
    send(message);
  });
}

/** crypto.randomUUID exists only on pages with HTTPS. */
const unique = () => Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(36)).join("-");

function startAgain() {
  const made = socket;
  socket = null;
  open = false;
  server = own;
  failures = 0;
  made?.close();
  if (token.value === null) {
    for (const one of pending.values()) one.reject(new DOMException("logged out", "AbortError"));
    pending.clear();
    state.set("connecting");
  } else {
    connect();
  }
}

token.watch(startAgain);
addEventListener("online", connect);
setInterval(leaveStale, PROBE_MS);
// A machine without power closes no connection.
setInterval(() => {
  if (!open || socket === null || Date.now() - heard < QUIET_MS) return;
  const [made, asked] = [socket, Date.now()];
  send({ id: 0, cancel: true });
  setTimeout(() => heard < asked && drop(made), ANSWER_MS);
}, QUIET_MS);
connect();
