// The page /enter, to which apps with a login send browsers. Without a ticket, it only offers to log out.

import { dataOf } from "../core/api.js";
import { apiUrl } from "../core/connection.js";
import { html, useEffect, useState } from "../core/html.js";
import { place } from "../core/router.js";
import { setToken, token } from "../core/session.js";
import { useStore } from "../core/store.js";

/** Sends a request without the dashboard's connection, which this page does not wait for. Throws ApiError.
 * @param {string} path @param {object} [body] */
async function send(path, body) {
  const headers = { Authorization: `Bearer ${token.value}`, "Content-Type": "application/json" };
  const answer = await fetch(apiUrl(path), { method: "POST", headers, body: body && JSON.stringify(body) });
  return dataOf({ status: answer.status, body: await answer.json().catch(() => null) });
}

export function Enter() {
  const ticket = useStore(place).query.get("ticket");
  const present = useStore(token);
  const [refusal, setRefusal] = useState("");
  const fail = (/** @type {any} */ error) => (error.status === 401 ? setToken(null) : setRefusal(error.message));
  useEffect(() => {
    // Browsers keep the fragment of the app's address across redirects, and never send it.
    if (ticket) send("/auth/route-logins", { ticket }).then(({ url }) => location.replace(url + location.hash), fail);
  }, [ticket, present]);
  const logOut = () => send("/auth/logout").then(() => setToken(null), fail);
  return html`<div class="login">
    <img src="icon.svg" alt="" width="40" height="40" />
    <h1>Hivemind</h1>
    ${refusal
      ? html`<p class="problem" role="alert">${refusal}</p>`
      : html`<p role="status">${ticket ? "Opening the app…" : "You are logged in. Logging out also ends your sessions in apps."}</p>`}
    ${(refusal || !ticket) && html`<button type="button" class="button" onClick=${logOut}>Log out</button>
      <p><a href="./">Open the dashboard</a></p>`}
  </div>`;
}
