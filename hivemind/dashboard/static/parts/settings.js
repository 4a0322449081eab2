// Settings of a spec as the text of fields, which reads like the flags of the command line.

import { ApiError } from "../core/api.js";
import { parseVariables, writeVariable, writeVariables } from "./variables.js";

/**
 * @typedef {object} Setting
 * @property {string} path where it is in the spec: "resources.cpu_limit"
 * @property {string | ((value: string | boolean) => string[])} [flag] of the command line, or the flags for each value of a
 *   new spec; "--" stands before words at its end
 * @property {boolean} [many] whether each line has a flag of its own
 * @property {(text: string) => boolean} [fitsFlags] whether the flag would read the text as the field does
 * @property {(value: any) => string | boolean} write
 * @property {(text: any, old: any) => any} read may return a promise; throws an Error for the user if the text has a mistake
 */

/** @typedef {Record<string, Setting>} Settings by the names of their fields */

/** @param {string} path @param {string} [flag] @param {string} [usual] what is meant if the spec has nothing @returns {Setting} */
export const text = (path, flag, usual = "") => ({ path, flag, write: (value) => String(value ?? usual), read: (/** @type {string} */ line) => line.trim() });

/** @param {string} path @param {string} [flag] @param {string} [usual] @returns {Setting} */
export const number = (path, flag, usual) => ({ ...text(path, flag, usual), read: Number });

/** A size such as 512M, or a number of bytes. @param {string} path @param {string} [flag] @returns {Setting} */
export const size = (path, flag) => ({ ...text(path, flag), read: (/** @type {string} */ line) => (/^\d+$/.test(line.trim()) ? Number(line) : line.trim()) });

/**
 * A line for each row. Rows whose line stays keep the settings that it does not show.
 * @param {string} path @param {string} [flag] @param {(row: any) => string} [write] @param {(line: string) => any} [read] @returns {Setting}
 */
export const lines = (path, flag, write = String, read = (line) => line) => ({
  path,
  flag,
  many: true,
  write: (rows) => (rows ?? []).map(write).join("\n"),
  read: (/** @type {string} */ written, /** @type {any[]} */ old) => {
    const known = new Map((old ?? []).map((row) => [write(row), row]));
    return linesOf(written).map((line) => known.get(line) ?? read(line));
  },
});

/** A list with commas. @param {string} path @param {string} [flag] @returns {Setting} */
export const commas = (path, flag) => ({
  ...text(path, flag),
  write: (rows) => (rows ?? []).join(", "),
  read: (/** @type {string} */ written) =>
    written
      .split(",")
      .map((one) => one.trim())
      .filter(Boolean),
});

/**
 * The text of a .env file. Lines that stay keep their variable, whose name that format may not allow.
 * @param {string} path @param {string} [flag] @param {string} [label] names the field in errors @returns {Setting}
 */
export const variables = (path, flag, label = "Environment") => ({
  path,
  flag,
  many: true,
  fitsFlags: (written) => linesOf(written).every((line) => /^[\w.-]+=(?!\s)[^"'#$]*$/.test(line)),
  write: writeVariables,
  read: async (/** @type {string} */ written, /** @type {Record<string, unknown> | undefined} */ old) => {
    const known = new Map(Object.entries(old ?? {}).map((one) => [writeVariable(one), one]));
    const odd = new Map([...known].filter(([, [name]]) => !/^[\w.-]+$/.test(name)));
    const all = written.split("\n");
    const parsed = await parseVariables(all.map((line) => (odd.has(line) ? "" : line)).join("\n")).catch((error) => {
      throw error instanceof ApiError && error.status === 400 ? new Error(error.message.replace(/^text:/, `${label}:`)) : error;
    });
    if (parsed.warnings.length) throw new Error(`${label}: ${parsed.warnings[0]}`);
    return { ...Object.fromEntries([...odd].filter(([line]) => all.includes(line)).map(([, one]) => one)), ...parsed.variables };
  },
});

/** A line for each label. @param {string} path @param {string} flag @param {string} label names the field in errors @returns {Setting} */
export const labels = (path, flag, label) => ({
  path,
  flag,
  many: true,
  write: (values) => Object.entries(values ?? {}).map((one) => one.join("=")).join("\n"),
  read: (/** @type {string} */ written) =>
    Object.fromEntries(
      linesOf(written).map((line) => {
        const [, key, value] = line.match(/^([^=]+)=(.*)$/) ?? [];
        if (!key) throw new Error(`${label}: expected KEY=VALUE, got "${line}"`);
        return [key, value];
      }),
    ),
});

/** Arguments of a command. @param {string} path @returns {Setting} */
export const words = (path) => ({
  path,
  flag: "--",
  write: (list) => (list ?? []).map((/** @type {string} */ word) => (/^[^\s'"\\]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" "),
  read: wordsOf,
});

/** Secrets or config files in a container: NAME, NAME:PATH or VARIABLE=NAME. @param {string} path @param {string} flag */
export const mounts = (path, flag) =>
  lines(
    path,
    flag,
    ({ name, env, target }) => (env ? `${env}=${name}` : target ? `${name}:${target}` : name),
    (line) => {
      const [, env, name, target] = line.match(/^(?:([^=:\s]+)=)?([^=:\s]+)(?::(\S+))?$/) ?? [];
      if (!name || (env && target)) throw new Error(`Expected NAME, NAME:/path or VARIABLE=NAME, got "${line}"`);
      return { name, ...(env && { env }), ...(target && { target }) };
    },
  );

/** For what flags do not say. */
export const FILE = ["--file", "spec.json"];

/** @param {string} written */
const linesOf = (written) =>
  written
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);

/**
 * The words of a command line, with quotes as in a shell. Throws Error if a quote is open.
 * @param {string} line
 */
function wordsOf(line) {
  /** @type {string[]} */
  let found = [];
  let word = /** @type {string | null} */ (null);
  let quote = "";
  for (let at = 0; at < line.length; at++) {
    const letter = line[at];
    if (letter === quote) quote = "";
    else if (letter === "\\" && quote !== "'" && at + 1 < line.length) word = (word ?? "") + line[++at];
    else if (quote) word += letter;
    else if (letter === "'" || letter === '"') [quote, word] = [letter, word ?? ""];
    else if (!/\s/.test(letter)) word = (word ?? "") + letter;
    else if (word !== null) [found, word] = [[...found, word], null];
  }
  if (quote) throw new Error(`Arguments: the quote ${quote} is not closed`);
  return word === null ? found : [...found, word];
}

/** @param {any} spec @param {Setting} setting */
const valueIn = (spec, { path }) => path.split(".").reduce((value, name) => value?.[name], spec);

/** The fields of a spec. @param {Settings} settings @param {any} spec @returns {Record<string, string | boolean>} */
export const fieldsOf = (settings, spec) => Object.fromEntries(Object.entries(settings).map(([name, setting]) => [name, setting.write(valueIn(spec, setting))]));

/**
 * `spec` with the changed fields; everything else stays as it is.
 * @param {Settings} settings @param {any} spec @param {Record<string, string | boolean>} fields
 */
export async function changedSpec(settings, spec, fields) {
  let made = spec;
  for (const [name, setting] of Object.entries(settings)) {
    const [written, old] = [fields[name], valueIn(spec, setting)];
    if (written === setting.write(old)) continue;
    const given = typeof written === "string" ? written.trim() : written;
    made = withValue(made, setting.path.split("."), given ? await setting.read(written, old) : undefined);
  }
  return made;
}

/** `undefined` removes the value, and what it leaves empty. @param {any} spec @param {string[]} path @param {any} value @returns {any} */
function withValue(spec, [name, ...rest], value) {
  const inner = rest.length ? withValue(spec?.[name], rest, value) : value;
  if (inner !== undefined && (!rest.length || Object.keys(inner).length)) return { ...spec, [name]: inner };
  const { [name]: _, ...others } = spec ?? {};
  return others;
}

/**
 * The flags of the command line that do what the form does: with lists, those of an existing spec would only add to them.
 * @param {Settings} settings @param {any} spec @param {Record<string, string | boolean>} fields @returns {string[]}
 */
export function flagsOf(settings, spec, fields) {
  const exists = Boolean(spec.name);
  const all = Object.entries(settings);
  const changed = all.filter(([name, setting]) => fields[name] !== setting.write(valueIn(exists ? spec : {}, setting)));
  const unsaid = changed.some(([name, { flag, many, fitsFlags }]) => !flag || fitsFlags?.(String(fields[name])) === false || (exists && (many || !fields[name] || typeof flag === "function")));
  if (unsaid || !all.some(([, { flag }]) => flag)) return FILE;
  return (exists ? changed : all.filter((one) => changed.includes(one) || typeof one[1].flag === "function"))
    .sort(([, one], [, other]) => Number(one.flag === "--") - Number(other.flag === "--"))
    .flatMap(([name, { flag, many }]) => {
      const written = fields[name];
      if (typeof flag === "function") return flag(written);
      if (flag === "--") return ["--", ...wordsIfClosed(String(written))];
      return (many ? linesOf(String(written)) : [String(written).trim()]).flatMap((line) => [String(flag), line]);
    });
}

/** @param {string} line */
function wordsIfClosed(line) {
  try {
    return wordsOf(line);
  } catch {
    return [line]; // The form says what is wrong when it is sent.
  }
}
