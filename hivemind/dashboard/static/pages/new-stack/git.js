// A new stack from a git repository, which is read first.

import { part, post, put } from "../../core/api.js";
import { html, useRef, useState } from "../../core/html.js";
import { goAfter, to } from "../../core/router.js";
import { describeBuild, useBuild } from "../../parts/build-settings.js";
import { Command } from "../../parts/command.js";
import { Check, Field, useAttempt, useFields } from "../../parts/form.js";
import { Facts, Panel } from "../../parts/page.js";
import { SecretField } from "../../parts/secret-field.js";
import { Problem, prose } from "../../parts/state.js";
import { DomainField, NameField, ServiceField, VariablesField, checkName, isDatabaseUrl, readVariables, suggestName, useDatabases, useDomain, useFirstSettings } from "./common.js";
import { GeneratedDockerfile } from "./dockerfile.js";
import { nameFields, parseBranchPage, splitBranch } from "./repository.js";

export const FORMATS = [["auto", "Detect"], ["dockerfile", "Dockerfile, or a generated one"], ["compose", "Compose file"], ["helm", "Helm chart"], ["kubernetes", "Kubernetes manifests"]];
const BUILT = ["dockerfile", "static", "node", "python", "php", "hugo"];

export function GitForm() {
  const { values, field, reset } = useFields({ url: "", secret: "", path: "", format: "auto" });
  const build = useBuild({ ignore_env_file: true });
  const [buildsGetSecrets, setBuildsGetSecrets] = useState(false);
  const [name, setName] = useState("");
  const [branch, setBranch] = useState(/** @type {{url: string, name: string} | null} */ (null));
  const [port, setPort] = useState("");
  const [target, setTarget] = useState("0");
  const [variables, setVariables] = useState("");
  const [read, setRead] = useState(/** @type {{key: string, found: any, hasBuildSettings: boolean} | null} */ (null));
  const { domain, setDomain, isPending } = useDomain(name.trim());
  const [dataPath, setDataPath] = useState("");
  const databases = useDatabases();
  const settings = useFirstSettings();
  const { attempt, busy, error } = useAttempt();
  const form = useRef(/** @type {HTMLFormElement | null} */ (null));

  const branchPage = parseBranchPage(values.url.trim());
  const url = branchPage?.repository ?? values.url.trim();
  // Another repository has its own default branch.
  const source = { repository_url: url, repository_secret: values.secret.trim() || null, branch: branch?.url === url ? branch.name.trim() : "", path: values.path.trim(), format: values.format };
  const found = read?.key === JSON.stringify([source, build.change]) ? read.found : null;
  const isBuilt = BUILT.includes(found?.method);
  // The fields stay while they are edited, although that outdates `found`.
  const offersBuild = Boolean(read?.hasBuildSettings) && (!read?.found.method || BUILT.includes(read.found.method));
  const isAmbiguous = Boolean(found?.application) && source.format === "auto";
  // Other formats declare their volumes in their files.
  const mainService = isBuilt && found.services.find((/** @type {string} */ one) => one !== "release");

  /** Fields may have to store something first, such as a pasted secret. */
  const prepare = async () => {
    const steps = /** @type {(() => Promise<unknown>)[]} */ ([]);
    form.current?.dispatchEvent(new CustomEvent("prepare", { detail: steps }));
    for (const step of steps) await step();
  };
  const inspect = async (format = source.format) => {
    const stack = name.trim() || (await suggestName(url));
    setName(stack);
    await prepare();
    const { has_build_settings: hasBuildSettings } = await checkName(stack);
    const send = (/** @type {object} */ place) => post(`/stacks/${part(stack)}/inspect`, { ...source, ...place, format, build: hasBuildSettings ? build.change : {} });
    const place = branchPage && splitBranch(branchPage.rest, branchPage.rest.includes("/") ? (await send({ branch: "", path: "" })).branches : []);
    const path = source.path || (place?.path ?? "");
    const answer = await send({ ...place, path });
    if (place) reset({ ...values, url, path, format });
    setBranch({ url, name: answer.branch });
    setRead({ key: JSON.stringify([{ ...source, branch: answer.branch, path, format }, build.change]), found: answer, hasBuildSettings });
    setPort(String(answer.web_ports[0]?.port ?? ""));
    setTarget("0");
    databases.suggest(answer.missing_variables);
    setVariables((/** @type {string} */ text) => {
      const listed = text.split("\n").map((line) => line.split("=")[0].trim());
      return [text.trimEnd(), ...answer.missing_variables.filter((/** @type {string} */ one) => !listed.includes(one) && !isDatabaseUrl(one)).map((/** @type {string} */ one) => `${one}=`)].filter(Boolean).join("\n");
    });
  };
  const deploy = async () => {
    const stack = name.trim();
    const { has_settings: hasSettings } = await settings.claim(stack);
    const chosen = found.web_ports[Number(target)];
    const given = { ...(await readVariables(variables)), ...(isBuilt && chosen && Number(port) !== chosen.port && { PORT: port }) };
    await prepare();
    const { path, format, ...repository } = source;
    await settings.save(stack, {
      variables: hasSettings ? given : {},
      domain,
      // A built service has one port, which its domain follows.
      target: chosen && isBuilt ? { service: chosen.service } : chosen,
      engines: databases.engines,
      volume: mainService && dataPath.trim() ? { service: mainService, path: dataPath.trim() } : undefined,
      build: offersBuild ? build.change : {},
      buildsGetSecrets: offersBuild && buildsGetSecrets,
    });
    const body = hasSettings ? { stack_config: { path, format, poll_until_webhook: true } } : { poll_interval: "1m", stack_config: { path, format, variables: given } };
    return put(`/stacks/${part(stack)}/source`, { ...repository, ...body });
  };
  const choose = (/** @type {string} */ format) => {
    reset({ ...values, format });
    return attempt(() => inspect(format));
  };
  const isReady = Boolean(found?.method) && !isAmbiguous;
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    return isReady ? attempt(() => goAfter(deploy(), to("stacks", name.trim())), { noted: true }) : attempt(() => inspect());
  };
  const flags = Object.entries({ "--repository": url || "URL", "--repository-secret": source.repository_secret, "--branch": source.branch, "--path": source.path, "--type": source.format !== "auto" && source.format, "--poll-interval": "1m" });
  return html`<form ref=${form} class="deploy" onSubmit=${submit}>
    <${Panel} title="Repository">
      ${field("url", "Repository URL", { required: true, hint: "Such as https://github.com/user/repo. It needs no Dockerfile or compose file.", more: { autofocus: true } })}
      ${name !== "" || read || error
        ? html`<div class="pair">
            <${NameField} value=${name} set=${setName} />
            ${field("secret", "Access token or SSH key", { as: SecretField, namespace: name.trim(), hint: "For a private repository." })}
            <${Field} label="Branch" value=${source.branch} set=${(/** @type {string} */ text) => setBranch({ url, name: text })} options=${read?.found.branches ?? []} hint="Leave empty for the default branch." />
            ${field("path", "Folder", { options: read?.found.folders ?? [], hint: "Leave empty for the root of the repository." })}
            ${field("format", "Build method", { type: "choice", options: FORMATS })}
          </div>`
        : html`<p class="faint">For a private repository, the next step takes an access token or SSH key.</p>`}
    <//>
    ${found?.problem && html`<p class="problem" role="alert">${prose(found.problem)}</p>`}
    ${isAmbiguous &&
    html`<${Panel} title="What should be deployed?">
      <p>This folder has an application (${found.application}) and other files (${found.summary}) that do not build it. Such files often start only a database for development.</p>
      <div class="actions">
        <button type="button" class="button" disabled=${busy} onClick=${() => choose("dockerfile")}>The application</button>
        <button type="button" class="button" disabled=${busy} onClick=${() => choose(found.method)}>${found.summary}</button>
      </div>
    <//>`}
    ${isReady &&
    html`<${Panel} title="Detected">
        <${Facts} rows=${[
          ["Build", found.dockerfile ? `${found.summary}; generated Dockerfile` : found.summary],
          ...describeBuild(found.effective_build).slice(1),
          ["Commit", html`<code>${found.commit_hash.slice(0, 10)}</code> ${found.commit_message}`],
          ["Services", found.services.join(", ")],
          ["Missing variables", found.missing_variables.join(", ")],
          ["Ignored in .env", offersBuild && build.change.ignore_env_file ? found.env_file_variables.join(", ") : ""],
        ]} />
        ${found.warnings.map((/** @type {string} */ text) => html`<p key=${text} class="warning">${prose(text)}</p>`)}
        ${found.dockerfile && html`<${GeneratedDockerfile} found=${found} />`}
      <//>`}
    ${offersBuild && html`<details class="more-fields" open=${!read?.found.method || undefined}><summary>Build settings</summary>${build.fields(read?.found.effective_build)}</details>`}
    ${isReady &&
    html`<${Panel} title="Settings">
        ${found.web_ports.length > 0 &&
        html`<div class="pair">
          <${DomainField} value=${domain} set=${setDomain} />
          ${isBuilt
            ? html`<${Field} label="Port" type="number" required value=${port} set=${setPort} hint="The service gets it as PORT, and must listen on it." more=${{ min: 1, max: 65535 }} />`
            : html`<${ServiceField} ports=${found.web_ports} value=${target} set=${setTarget} />`}
        </div>`}
        <div class="pair">
          ${databases.fields}
          ${mainService &&
          html`<${Field} label="Data directory" value=${dataPath} set=${setDataPath} more=${{ pattern: "/.+" }} hint="Such as /app/uploads. It gets a volume; other files are lost at each deploy." />`}
        </div>
        <${VariablesField} value=${variables} set=${setVariables} />
        ${offersBuild && html`<${Check} label="Give secrets to the build" value=${buildsGetSecrets} set=${setBuildsGetSecrets} hint="The install and build steps get the secret variables and database URLs. The image does not keep them." />`}
        <p class="faint">Each push is deployed with your permissions. The cluster polls every minute until you add a webhook.</p>
      <//>`}
    <${Problem} error=${error && new Error(nameFields(error.message))} />
    <div class="actions"><button type="submit" class="button primary" disabled=${busy || isAmbiguous || (isReady && isPending)}>${isReady ? "Deploy" : busy ? "Reading the repository…" : "Continue"}</button></div>
    <${Command} words=${["stack", "deploy", name.trim() || "NAME", ...flags.filter(([, value]) => value).flat()]} />
  </form>`;
}
