// A compose file as text with the files beside it, as `ComposeFiles` of the API.

import { variables } from "../../parts/settings.js";

/**
 * @typedef {object} ComposeFiles
 * @property {string} file
 * @property {string} variables the file .env
 * @property {Record<string, string>} environment
 * @property {string[]} overrides
 * @property {Record<string, {content: string, encoding?: string, executable?: boolean}>} files
 */

/** @type {ComposeFiles} */
export const NONE = { file: "", variables: "", environment: {}, overrides: [], files: {} };

/** The variables of a shell as lines. */
export const SHELL = variables("environment");

/**
 * The line of a YAML file that has a key such as services.web.ports[0]; for one that is not written in block style, the
 * line of the nearest key above it. 0 if there is none.
 * @param {string} text @param {string} path
 */
function findKey(text, path) {
  let [rest, found, outer, inner] = [path, 0, -1, -1];
  for (const [at, line] of text.split("\n").entries()) {
    const indent = line.search(/[^ ]/);
    if (/^\s*(#|$)/.test(line)) continue;
    if (indent <= outer) break;
    if (inner < 0) inner = indent;
    const key = line.match(/^ *["']?([^"':\s]+)["']?\s*:/)?.[1];
    if (indent !== inner || !key || !rest.startsWith(key) || !/^([.[]|$)/.test(rest.slice(key.length))) continue;
    [rest, found, outer, inner] = [rest.slice(key.length).replace(/^\./, ""), at + 1, indent, -1];
  }
  return found;
}

/**
 * The place that an error of the API is about; null if it names none.
 * @param {ComposeFiles} files @param {string} message
 * @returns {{name: string, line: number} | null} `name`: "" for the compose file, ".env", or the path of another file
 */
export function locateError(files, message) {
  const [, path = "", line] = message.match(/(?:(\S+): )?\bline (\d+):/) ?? [];
  if (line) return { name: path === ".env" || Object.hasOwn(files.files, path) ? path : "", line: Number(line) };
  const key = message.match(/\b(?:services|volumes|secrets|configs|networks)(?:\.[\w-]+)+/)?.[0];
  const found = key ? findKey(files.file, key) : 0;
  return found ? { name: "", line: found } : null;
}

/** @param {File} file */
async function read(file) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  try {
    return { content: new TextDecoder("utf-8", { fatal: true }).decode(bytes) };
  } catch {
    return { content: btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")), encoding: "base64" };
  }
}

/**
 * `files` with those that the user has chosen: a compose file, .env, and what they name.
 * @param {ComposeFiles} files @param {File[]} chosen
 */
export async function withChosen(files, chosen) {
  const isYaml = (/** @type {File} */ one) => /\.(ya?ml|json)$/i.test(one.name);
  const main = chosen.find((one) => /^(docker-)?compose\.ya?ml$/i.test(one.name)) ?? chosen.find((one) => isYaml(one) && !(one.name in files.files));
  let made = files;
  for (const one of chosen) {
    const found = await read(one);
    if (one === main) made = { ...made, file: found.content };
    else if (one.name === ".env") made = { ...made, variables: found.content };
    else made = { ...made, files: { ...made.files, [one.name]: found } };
  }
  return made;
}
