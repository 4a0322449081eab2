// The login. It also covers an open page whose login has ended; the page stays as it is.

import { apiUrl } from "../core/connection.js";
import { html, useState } from "../core/html.js";
import { greeting, setToken } from "../core/session.js";
import { Field } from "./form.js";
import { SignOnLinks } from "./single-sign-on.js";

/** The address of this page with TLS, if its password would cross a network in clear text. */
function secureAddress() {
  if (location.protocol !== "http:" || /^(localhost|127(\.\d+){3}|\[::1\])$/.test(location.hostname)) return null;
  return location.href.replace(/^http:/, "https:");
}

/** @param {{again?: boolean}} props */
export function Login({ again = false }) {
  const [username, setUsername] = useState(greeting.value?.username ?? "");
  const [password, setPassword] = useState("");
  const [refusal, setRefusal] = useState("");
  const [busy, setBusy] = useState(false);
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    setBusy(true);
    setRefusal("");
    try {
      const headers = { "Content-Type": "application/json" };
      const body = JSON.stringify({ username, password });
      const send = () => fetch(apiUrl("/auth/login"), { method: "POST", headers, body });
      // Browsers give up requests when the network changes, so a second try may succeed at once.
      const answer = await (await send().catch(send)).json();
      if (!answer.success) throw new Error(answer.error.message);
      setToken(answer.data.token);
    } catch (error) {
      setRefusal(/** @type {Error} */ (error).message);
      setBusy(false);
    }
  };
  const secure = secureAddress();
  return html`<form class="login" onSubmit=${submit}>
    <img src="icon.svg" alt="" width="40" height="40" />
    <h1>${again ? "Log in again" : "Hivemind"}</h1>
    <p>${again ? "Your session has expired. Your changes on this page are kept." : "Log in to your cluster."}</p>
    ${secure && html`<p class="problem" role="note">This page does not use HTTPS, so your password is sent in clear text. <a href=${secure}>Use HTTPS</a></p>`}
    <${Field} label="User name" value=${username} set=${setUsername} required more=${{ name: "username", autocomplete: "username", autofocus: !username }} />
    <${Field} label="Password" type="password" value=${password} set=${setPassword} required
      more=${{ name: "password", autocomplete: "current-password", autofocus: Boolean(username) }} />
    ${refusal && html`<p class="problem" role="alert">${refusal}</p>`}
    <button type="submit" class="button primary" disabled=${busy}>Log in</button>
    <${SignOnLinks} again=${again} />
    ${!again &&
    html`<details>
      <summary>First login?</summary>
      <p>The first user is <code>admin</code>. The password is in the log of the cluster's first node: <code>journalctl -u hivemind | grep password</code></p>
    </details>`}
  </form>`;
}
