// A new stack with one service from an image. Its compose file can be edited later.

import { part, post, put } from "../../core/api.js";
import { html, useRef, useState } from "../../core/html.js";
import { goAfter, to } from "../../core/router.js";
import { Command } from "../../parts/command.js";
import { useAttempt, useFields } from "../../parts/form.js";
import { Panel } from "../../parts/page.js";
import { Problem } from "../../parts/state.js";
import { planAtomically } from "../stacks/atomic.js";
import { DomainField, NameField, VariablesField, readVariables, suggestName, useDatabases, useDomain, useFirstSettings } from "./common.js";

/** A YAML string in which compose replaces nothing. @param {string} text */
const literal = (text) => JSON.stringify(text.split("$").join("$$"));

/** The service gets all of the stack's variables. @param {{image: string, port: string, data: string}} values */
function writeFile({ image, port, data }) {
  const service = [`image: ${literal(image.trim())}`, "restart: unless-stopped", "env_file: [{path: .env, required: false}]"];
  if (port) service.push(`expose: [${literal(port)}]`);
  if (data.trim()) service.push(`volumes: [{type: volume, source: data, target: ${literal(data.trim())}}]`);
  return ["services:", "  web:", ...service.map((line) => `    ${line}`), ...(data.trim() ? ["volumes:", "  data:"] : []), ""].join("\n");
}

export function ImageForm() {
  const { values, field } = useFields({ image: "", port: "80", data: "", variables: "" });
  const [name, setName] = useState("");
  const isNamed = useRef(false);
  const { domain, setDomain, isPending } = useDomain(name.trim());
  const databases = useDatabases();
  const settings = useFirstSettings();
  const { attempt, busy, error } = useAttempt();
  const naming = useAttempt();

  const suggest = () =>
    naming.attempt(async () => {
      const suggested = await suggestName(values.image.replace(/(:[^/]*)?(@.*)?$/, ""));
      if (!isNamed.current) setName(suggested);
    });
  const rename = (/** @type {string} */ text) => {
    isNamed.current = true;
    setName(text);
  };
  const deploy = async () => {
    const [stack, path] = [name.trim(), `/stacks/${part(name.trim())}`];
    await settings.claim(stack);
    await settings.save(stack, { variables: await readVariables(values.variables), domain, target: { service: "web" }, engines: databases.engines });
    const { compose, source } = await post(`${path}/compose`, { file: writeFile(values) });
    const { atomic } = await planAtomically((fields) => put(path, { compose, source, ...fields }));
    return put(path, { compose, source, atomic });
  };
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    return attempt(() => goAfter(deploy(), to("stacks", name.trim())), { noted: true });
  };
  return html`<form class="deploy" onSubmit=${submit}>
    <${Panel} title="Image">
      <div class="pair">
        ${field("image", "Image", { required: true, hint: "Such as nginx:1.30 or registry.example.com/shop:2.", more: { autofocus: true, onChange: suggest } })}
        <${NameField} value=${name} set=${rename} />
        <${DomainField} value=${domain} set=${setDomain} />
        ${field("port", "Port", { type: "number", required: domain.trim() !== "", hint: "The container's HTTP port.", more: { min: 1, max: 65535 } })}
        ${field("data", "Data directory", { hint: "Such as /data. It gets a volume; other files are lost at each restart." })}
        ${databases.fields}
      </div>
      ${field("variables", "Variables", { as: VariablesField })}
    <//>
    <${Problem} error=${error ?? naming.error} />
    <div class="actions"><button type="submit" class="button primary" disabled=${busy || isPending}>Deploy</button></div>
    <${Command} words=${["stack", "deploy", name.trim() || "NAME"]} />
  </form>`;
}
