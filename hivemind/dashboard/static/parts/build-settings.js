// The form fields for the build settings of a project without a compose file.

import { html } from "../core/html.js";
import { useFields } from "./form.js";

const METHODS = [["", "Detect"], ["dockerfile", "The project's Dockerfile"], ["node", "Node"], ["python", "Python"], ["php", "PHP"], ["hugo", "Hugo"], ["static", "Static site"]];
const EMPTY = { build_method: "", install_command: "", build_command: "", start_command: "", output_folder: "", system_packages: "", publish_server_code: false, ignore_env_file: false, discard_paths: "" };
/** @type {Record<string, string>} */
export const BUILD_LABELS = {
  build_method: "Build as",
  install_command: "Install command",
  build_command: "Build command",
  start_command: "Start command",
  output_folder: "Output folder",
  system_packages: "System packages",
  publish_server_code: "Publish server code",
  ignore_env_file: "Ignore the project's .env",
  discard_paths: "Paths to discard",
};

/** Whether a stack is built by its build settings, or has no files yet. @param {any} stack @param {any} settings */
export const isGenerated = (stack, settings) =>
  settings.is_generated || stack.services.every((/** @type {any} */ service) => settings.databases.some((/** @type {any} */ one) => one.name === service.name));

/** The rows of `Facts` for a `StackBuild`. @param {any} build */
export const describeBuild = (build) =>
  Object.entries(BUILD_LABELS).filter(([name]) => name in build).map(([name, label]) => [label, build[name] === true ? "yes" : html`<code>${[build[name]].flat().join(" ") || "(none)"}</code>`]);

/** The `hivemind set` command for a `BuildChange`, without its removals. @param {string} stack @param {Record<string, any>} change */
export function buildCommand(stack, change) {
  const flags = Object.entries(change).flatMap(([name, value]) => {
    const flag = `--${name.replaceAll("_", "-")}`;
    if (Array.isArray(value)) return value.flatMap((one) => [flag.slice(0, -1), one]);
    return value === true ? [flag] : value ? [flag, value] : [];
  });
  return ["set", "web", "-n", stack, ...flags];
}

/**
 * `change` is the `BuildChange` for all fields, and `edited` has only those that differ from what `open` has loaded.
 * @param {Partial<typeof EMPTY>} [defaults]
 */
export function useBuild(defaults = {}) {
  const { values, field, reset } = useFields({ ...EMPTY, ...defaults, saved: JSON.stringify(EMPTY) });
  const { saved, ...given } = values;
  const convert = (/** @type {string} */ name, /** @type {string | boolean} */ value) => {
    const text = typeof value === "string" ? value.trim() : value;
    if (text && name === "discard_paths") return String(text).split(/\s*\n\s*/);
    return !text ? null : name === "system_packages" ? String(text).split(/[\s,]+/).filter(Boolean) : text;
  };
  const entries = Object.entries(given);
  const toChange = (/** @type {typeof entries} */ all) => Object.fromEntries(all.map(([name, value]) => [name, convert(name, value)]));
  /** @param {any} build a `StackBuild` */
  const open = ({ secrets, ...build }) => {
    const loaded = { ...EMPTY, ...build, system_packages: (build.system_packages ?? []).join(" "), discard_paths: (build.discard_paths ?? []).join("\n") };
    reset({ ...loaded, saved: JSON.stringify(loaded) });
  };
  /** @param {keyof typeof EMPTY} name @param {Record<string, any>} props */
  const input = (name, props) => field(name, BUILD_LABELS[name], props);
  /** @param {any} [guesses] what the detector has chosen */
  const fields = (guesses = {}) => {
    const text = (/** @type {keyof typeof EMPTY} */ name, /** @type {string} */ hint) =>
      input(name, { hint, type: String(given[name]).includes("\n") ? "area" : "text", more: { placeholder: guesses[name] ?? "" } });
    return html`<p class="faint">Empty fields are detected.</p>
      <div class="pair">
        ${input("build_method", { type: "choice", options: METHODS, hint: "A choice also ignores a compose file." })}
        ${text("system_packages", "Debian packages, such as ffmpeg.")}
        ${text("install_command", "Installs the dependencies.")}
        ${text("build_command", "Runs after the installation. To skip it, enter true.")}
        ${text("start_command", "For a server, which must listen on $PORT.")}
        ${text("output_folder", "For a static site: the folder with its index.html.")}
        ${input("ignore_env_file", { hint: "A committed .env often has settings for development." })}
        ${input("publish_server_code", { hint: "A static site then serves files such as .php as text, with any passwords in them." })}
        ${given.discard_paths || given.build_method === "php" || guesses.build_method === "php" ? input("discard_paths", { type: "area", hint: "Deploys and restarts may delete what the site has written there. One path per line." }) : null}
      </div>`;
  };
  return { fields, open, change: toChange(entries), edited: toChange(entries.filter(([name, value]) => value !== JSON.parse(saved)[name])) };
}
