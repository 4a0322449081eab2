// Logins at an OpenID Connect provider: the links of the login page, and the page /sso/NAME, where they begin and end.

import { apiUrl } from "../core/connection.js";
import { html, useEffect, useState } from "../core/html.js";
import { setToken } from "../core/session.js";

/** The login that this tab has begun. Other tabs and other sites cannot read or set it. */
const FLOW = "hivemind.sso";
const HOME = new URL(document.baseURI);

/** The data of a public operation. Throws an Error for the user. @param {string} path @param {object} [body] */
async function ask(path, body) {
  const options = body && { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  const answer = await (await fetch(apiUrl(path), options)).json();
  if (!answer.success) throw new Error(answer.error.message);
  return answer.data;
}

/** A link for each provider, which leads back to the present page. @param {{again: boolean}} props */
export function SignOnLinks({ again }) {
  const [providers, setProviders] = useState(/** @type {any[]} */ ([]));
  // Nodes of earlier versions lack the operation, and passwords work without it.
  useEffect(() => void ask("/auth/sso").then((data) => setProviders(data.providers), console.info), []);
  const next = encodeURIComponent(location.href.slice(HOME.href.length));
  // A page whose session has expired keeps its changes, and gets the token from the other tab.
  return providers.map(({ name, display_name, redirect_url }) => html`<a key=${name} class="button" href=${`${redirect_url}?next=${next}`} target=${again ? "_blank" : "_self"}>Log in with ${display_name}</a>`);
}

/** The address of the page `next` of this dashboard; its first page if `next` leads elsewhere. @param {string} next */
function resolvePage(next) {
  const address = URL.canParse(next, HOME) ? new URL(next, HOME).href : "";
  return address.startsWith(HOME.href) && !address.startsWith(`${HOME.href}sso`) ? address : HOME.href;
}

/**
 * Takes the next step of a login. Returns the text to paste into a terminal, or "" if the browser goes on.
 * @param {string} provider @param {URLSearchParams} query
 */
async function advance(provider, query) {
  if (!query.has("code") && !query.has("error")) {
    const { authorization_url, state, flow } = await ask("/auth/sso/start", { provider });
    sessionStorage.setItem(FLOW, JSON.stringify({ state, flow, next: query.get("next") ?? "" }));
    location.replace(authorization_url);
    return "";
  }
  const port = /^terminal-(\d{1,5})\./.exec(query.get("state") ?? "")?.[1];
  if (port !== undefined) {
    const answer = new URLSearchParams([["provider", provider], ...[...query].filter(([name]) => /^(code|state|iss|error|error_description)$/.test(name))]);
    if (port === "0") return String(answer);
    location.replace(`http://127.0.0.1:${port}/?${answer}`);
    return "";
  }
  const begun = JSON.parse(sessionStorage.getItem(FLOW) ?? "null");
  if (begun?.state !== query.get("state")) throw new Error("The provider's response does not match a login started in this tab.");
  sessionStorage.removeItem(FLOW);
  if (query.has("error")) throw new Error(`The provider refused the login: ${query.get("error_description") || query.get("error")}`);
  const { token } = await ask("/auth/sso/finish", { provider, flow: begun.flow, code: query.get("code"), state: begun.state, iss: query.get("iss") });
  setToken(token);
  location.replace(resolvePage(begun.next));
  return "";
}

/** @param {{provider: string}} props */
export function SignOn({ provider }) {
  const [problem, setProblem] = useState("");
  const [code, setCode] = useState("");
  useEffect(() => {
    const query = new URLSearchParams(location.search);
    // The code must not stay in the browser's history.
    history.replaceState(null, "", location.pathname);
    advance(provider, query).then(setCode, (error) => setProblem(error.message));
  }, []);
  return html`<div class="login">
    <img src="icon.svg" alt="" width="40" height="40" />
    <h1>Hivemind</h1>
    ${problem
      ? html`<p class="problem" role="alert">${problem}</p><a class="button" href="./" target="_self">Back to the login</a>`
      : code
        ? html`<p>Paste this into the terminal in which you ran <code>hivemind login --sso</code>. Do not share it: anyone who has it can log in as you.</p>
          <textarea aria-label="Code" rows="6" readonly value=${code} onFocus=${(/** @type {any} */ event) => event.target.select()} />`
        : html`<p role="status">Logging in…</p>`}
  </div>`;
}
