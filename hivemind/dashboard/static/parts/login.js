// The login. It also covers an open page whose login has ended; the page stays as it is.

import { apiUrl } from "../core/connection.js";
import { html, useEffect, useState } from "../core/html.js";
import { greeting, setToken } from "../core/session.js";
import { Field } from "./form.js";
import { SignOnLinks } from "./single-sign-on.js";

/** The address of this page with TLS, if its password would cross a network in clear text. */
function secureAddress() {
  if (location.protocol !== "http:" || /^(localhost|127(\.\d+){3}|\[::1\])$/.test(location.hostname)) return null;
  return location.href.replace(/^http:/, "https:");
}

/** @param {{code: string, set: (code: string) => void}} props */
function CodeField({ code, set }) {
  // Browsers honour `autofocus` only once for a page.
  useEffect(() => document.getElementsByName("code")[0]?.focus(), []);
  return html`<${Field} label="Code" hint="From your authenticator app, or a recovery code." value=${code} set=${set} more=${{ name: "code", autocomplete: "one-time-code" }} />`;
}

/** @param {{again?: boolean}} props */
export function Login({ again = false }) {
  const [username, setUsername] = useState(greeting.value?.username ?? "");
  const [password, setPassword] = useState("");
  // Null until the node has asked for a code.
  const [code, setCode] = useState(/** @type {string | null} */ (null));
  const [refusal, setRefusal] = useState("");
  const [busy, setBusy] = useState(false);
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    setBusy(true);
    setRefusal("");
    try {
      const headers = { "Content-Type": "application/json" };
      const body = JSON.stringify({ username, password, ...(code && { code }) });
      const send = () => fetch(apiUrl("/auth/login"), { method: "POST", headers, body });
      // Browsers give up requests when the network changes, so a second try may succeed at once.
      const answer = await (await send().catch(send)).json();
      if (answer.error?.code === "code_required") {
        setCode("");
        setBusy(false);
        return;
      }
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
    ${code !== null && html`<${CodeField} code=${code} set=${setCode} />`}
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
