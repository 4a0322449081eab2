// The login, which all tabs of the browser share.

import { Store } from "./store.js";

const KEY = "hivemind.token";

/**
 * What the node tells about its user (`Greeting` in api/dispatch/request_socket.py).
 * @typedef {object} Greeting
 * @property {string} user_id
 * @property {string} username
 * @property {string} role
 * @property {Record<string, string[] | null>} operations
 * @property {string} node
 * @property {string} version
 * @property {string[]} servers
 * @property {boolean} must_enrol
 * @property {boolean} [stale] whether the node has lost its leader
 */

/** The token of the login, or null. @type {Store<string | null>} */
export const token = new Store(localStorage.getItem(KEY));

/** Set from the first connection on, also while there is none. @type {Store<Greeting | null>} */
export const greeting = new Store(/** @type {Greeting | null} */ (null));

/** Whether the login has ended while a page is open, which stays until the user has logged in again. */
export const expired = new Store(false);

/** @param {string | null} value */
export function setToken(value) {
  if (value === null) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, value);
  follow(value);
}

/** @param {string | null} value */
function follow(value) {
  if (value === null) greeting.set(null);
  expired.set(false);
  token.set(value);
}

addEventListener("storage", (event) => {
  if (event.key === KEY || event.key === null) follow(localStorage.getItem(KEY));
});

/**
 * Whether the user may do `operation`, such as "POST /scale", in `namespace`, or anywhere if that is left out.
 * @param {string} operation as in the API's reference, with the names of variables: "GET /apps/{app_name}"
 * @param {string} [namespace]
 */
export function may(operation, namespace) {
  const reach = greeting.value?.operations[operation];
  if (reach === undefined) return false;
  return reach === null || namespace === undefined || reach.includes(namespace);
}
