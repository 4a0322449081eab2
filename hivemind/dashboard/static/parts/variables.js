// Variables as the text of a .env file. Only the server parses that format.

import { post } from "../core/api.js";
import { isCredential } from "../core/differences.js";

/** Bundlers publish these, and builds get no secrets. */
const PUBLIC = /^(VITE|NEXT_PUBLIC|REACT_APP|PUBLIC|NUXT_PUBLIC|GATSBY|VUE_APP)_/;

/** Whether a variable is hidden, and by default stored as a secret. @param {string} name @param {string | null} value */
export const looksSecret = (name, value) => !PUBLIC.test(name) && isCredential({ field: `env.${name}`, after: value });

/** @param {string} text @returns {Promise<{variables: Record<string, string>, warnings: string[], expand?: string[]}>} */
export const parseVariables = (text, /** @type {string[]} */ keep = []) => post("/variables/parse", keep.length ? { text, keep } : { text });

/** @type {Record<string, string>} */
const ESCAPES = { "\n": "\\n", "\r": "\\r" };

/** One line that has exactly this value. @param {[string, unknown]} variable */
export function writeVariable([name, value]) {
  const text = String(value);
  if (!/^["'\s]|\s$|[\n\r$]| #/.test(text)) return `${name}=${text}`;
  return /['\\\n\r]/.test(text) ? `${name}="${text.replace(/["\\$\n\r]/g, (one) => ESCAPES[one] ?? `\\${one}`)}"` : `${name}='${text}'`;
}

/** @param {Record<string, unknown> | undefined} variables */
export const writeVariables = (variables) => Object.entries(variables ?? {}).map(writeVariable).join("\n");
