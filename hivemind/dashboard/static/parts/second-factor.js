// The user's own second factor: a button beside the user's name, and its dialog.

import { get, post } from "../core/api.js";
import { html, useEffect, useState } from "../core/html.js";
import { greeting, setToken } from "../core/session.js";
import { Store, useStore } from "../core/store.js";
import { Command, CopyButton } from "./command.js";
import { Dialog } from "./dialog.js";
import { Field } from "./form.js";
import { Icon } from "./icon.js";
import { Loading, prose } from "./state.js";

const isOpen = new Store(false);

export const SecondFactorButton = () =>
  html`<button type="button" class="icon" title="Two-factor authentication" aria-label="Two-factor authentication" onClick=${() => isOpen.set(true)}><${Icon} name="secrets" /></button>`;

/** The dialog opens by itself where the cluster requires a second factor that the user lacks. @param {{logOut: () => void}} props */
export function SecondFactor({ logOut }) {
  const mustEnrol = useStore(greeting)?.must_enrol;
  const shown = useStore(isOpen);
  const [codes, setCodes] = useState(/** @type {string[] | null} */ (null));
  // The pages that were open had no rights, so they are loaded again.
  const [wasForced, setWasForced] = useState(false);
  useEffect(() => {
    if (mustEnrol) setWasForced(true);
  }, [mustEnrol]);
  const close = () => {
    isOpen.set(false);
    setCodes(null);
    if (wasForced) location.reload();
  };
  return html`${codes
      ? html`<${Dialog} key="codes" title="Recovery codes" close=${close}>
          <p>Each code works once in place of an authenticator code. Store them separately from your device: they are not shown again.</p>
          <pre class="secret">${codes.join("\n")}</pre>
          <footer><${CopyButton} text=${codes.join("\n")} /></footer>
        <//>`
      : (shown || mustEnrol) &&
        html`<${Dialog} key="factor" title="Two-factor authentication" leave=${mustEnrol ? "Log out" : ""} close=${mustEnrol ? logOut : close}><${Steps} show=${setCodes} /><//>`}`;
}

/** @param {{show: (codes: string[]) => void}} props `show` gets new recovery codes */
function Steps({ show }) {
  const [me, setMe] = useState(/** @type {any} */ (null));
  const [secret, setSecret] = useState(/** @type {{otpauth_url: string, secret: string} | null} */ (null));
  const [password, setPassword] = useState("");
  const [code, setCode] = useState("");
  const [problem, setProblem] = useState("");
  const [busy, setBusy] = useState(false);
  useEffect(() => void get("/auth/me").then(setMe, (error) => setProblem(error.message)), []);
  const refusal = problem && html`<p class="problem" role="alert">${prose(problem)}</p>`;
  if (!me) return refusal || html`<${Loading} />`;

  const act = async (/** @type {boolean} */ turnsOff) => {
    if (turnsOff) {
      await post("/auth/totp/disable", { password, code });
      isOpen.set(false);
      setToken(null);
    } else if (me.totp) show((await post("/auth/totp/recovery-codes", { password, code })).recovery_codes);
    else if (secret) show((await post("/auth/totp/confirm", { code })).recovery_codes);
    else setSecret(await post("/auth/totp", { password }));
  };
  const submit = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    setBusy(true);
    setProblem("");
    await act(event.submitter?.getAttribute("name") === "off").catch((error) => setProblem(error.message));
    setBusy(false);
  };
  const about = me.totp
    ? `Two-factor authentication is on, with ${me.recovery_codes_left} unused recovery codes. Turning it off ends all your sessions.`
    : secret
      ? "Scan this with your authenticator app, or enter the secret manually. Turning it on ends your other sessions."
      : `${me.must_enrol ? "This cluster requires two-factor authentication. " : ""}Logins will need a code from an authenticator app in addition to your password.`;
  return html`<form onSubmit=${submit}>
    <p>${about}</p>
    ${secret
      ? html`<${QrCode} text=${secret.otpauth_url} failed=${setProblem} />
          <p class="secret"><code>${secret.secret}</code></p>`
      : html`<${Field} label="Password" type="password" value=${password} set=${setPassword} required more=${{ autocomplete: "current-password" }} />`}
    ${(secret || me.totp) && html`<${Field} label="Code" value=${code} set=${setCode} required more=${{ autocomplete: "one-time-code" }} />`}
    <${Command} words=${["totp", me.totp ? "recovery-codes" : "enable"]} />
    <footer>
      ${refusal}
      <button type="submit" class="button primary" disabled=${busy}>${me.totp ? "New recovery codes" : secret ? "Turn on" : "Set up"}</button>
      ${me.totp && html`<button type="submit" name="off" class="button danger" disabled=${busy}>Turn off</button>`}
    </footer>
  </form>`;
}

/** Black on white in every theme, as scanners expect. @param {{text: string, failed: (message: string) => void}} props */
function QrCode({ text, failed }) {
  const [rows, setRows] = useState(/** @type {boolean[][] | null} */ (null));
  useEffect(() => {
    // Few visits need the library, so it is loaded only here.
    import(new URL("vendor/uqr.js", document.baseURI).href).then(
      ({ encode }) => setRows(encode(text, { border: 4 }).data),
      () => failed("The QR code cannot be shown; type the secret instead."),
    );
  }, [text]);
  if (!rows) return null;
  const path = rows.flatMap((row, y) => row.map((isDark, x) => (isDark ? `M${x} ${y}h1v1h-1z` : ""))).join("");
  return html`<svg role="img" aria-label="QR code" width=${rows.length * 5} height=${rows.length * 5} viewBox=${`0 0 ${rows.length} ${rows.length}`} shape-rendering="crispEdges">
    <rect width="100%" height="100%" fill="#fff" /><path d=${path} fill="#000" />
  </svg>`;
}
