// A field for the name of a secret, which offers the present ones. It also takes a value, such as a pasted token, and
// stores that as a new secret when its dialog is confirmed.

import { post } from "../core/api.js";
import { html, useLayoutEffect, useRef, useState } from "../core/html.js";
import { useRows } from "../core/live.js";
import { may } from "../core/session.js";
import { Field } from "./form.js";

/** Those in which the cluster keeps stacks and Helm releases. */
const INTERNAL = /^(hivemind|helm-release|helm-repository)\./;
/** Tokens of only small letters and digits are longer. */
const LIKE_A_NAME = /^([a-z0-9-]{1,63}\/)?[a-z0-9.-]{0,30}$/;

/** @param {{namespace?: string, label: string, hint?: string, value: string, set: (value: string) => void}} props those of `Field`, and the namespace of the secret */
export function SecretField({ namespace = "default", value, set, hint, ...field }) {
  const { rows } = useRows(may("GET /security/secrets") ? "/security/secrets" : null, { fields: "name,namespace" });
  const names = (rows ?? []).filter((one) => one.namespace === namespace && !INTERNAL.test(one.name)).map((one) => one.name);
  const [pasted, setPasted] = useState("");
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const stored = useRef("");
  const change = (/** @type {string} */ text) => {
    const isValue = !LIKE_A_NAME.test(text) && !rows?.some((one) => [one.name, `${one.namespace}/${one.name}`].includes(text));
    const stem = field.label.toLowerCase().replace(/[^a-z]+/g, "-").replace(/-?secret-?/, "") || "secret";
    setPasted(isValue ? text : "");
    set(isValue ? `${stem}-${Math.random().toString(36).slice(2, 8).padEnd(6, "0")}` : text);
  };
  const paste = (/** @type {ClipboardEvent} */ event) => {
    // The input would drop the line breaks of a key.
    const text = event.clipboardData?.getData("text") ?? "";
    if (!text.trim().includes("\n")) return;
    event.preventDefault();
    change(text);
  };
  useLayoutEffect(() => {
    const store = async () => {
      // The dialog may be confirmed again after another field was refused.
      if (stored.current === `${namespace}/${value}`) return;
      await post("/security/secrets/create", { name: value, namespace, value: pasted.trim().includes("\n") ? pasted : pasted.trim() });
      stored.current = `${namespace}/${value}`;
    };
    const prepare = (/** @type {any} */ event) => pasted && event.detail.push(store);
    const form = place.current?.closest("form");
    form?.addEventListener("prepare", prepare);
    return () => form?.removeEventListener("prepare", prepare);
  }, [pasted, value, namespace]);
  const about = pasted ? `This is stored as the new secret ${value}.` : `${hint ? `${hint} ` : ""}Paste the value, or name a secret.`;
  return html`<div ref=${place}><${Field} ...${field} type=${pasted ? "password" : "text"} value=${pasted || value} set=${change} hint=${about} options=${pasted ? [] : names} more=${{ onPaste: paste }} /></div>`;
}
