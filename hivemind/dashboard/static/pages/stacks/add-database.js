// Adds a database to a stack, and removes one. Both are changes of its settings.

import { patch } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { Action } from "../../parts/dialog.js";
import { Check, MoreFields, useFields } from "../../parts/form.js";
import { settingsPath } from "../../parts/stack-settings.js";

const NEEDS = "PUT /apps/{app_name}";
/** @type {Record<string, string>} */
export const ENGINES = { postgres: "PostgreSQL", mariadb: "MariaDB", redis: "Redis" };

/** The names of a stack's services that are database servers. @param {any} stack @returns {string[]} */
export const listDatabases = ({ topology = [] }) => topology.filter((/** @type {any} */ one) => one.is_database).map((/** @type {any} */ one) => one.name);

/** @param {{stack: any, databases: string[], engine?: string}} props `databases`: the names of those that it has; `engine`: the preselected one */
export function AddDatabase({ stack, databases, engine: preselected = "postgres" }) {
  const { values, field, reset } = useFields({ engine: preselected, name: "", variable: "", image: "", all: true });
  const [chosen, setChosen] = useState(/** @type {string[]} */ ([]));
  const { engine, all } = values;
  const [name, variable, image] = [values.name.trim().toLowerCase() || engine, values.variable.trim(), values.image.trim()];
  const names = [...stack.services, ...(stack.jobs ?? [])].map((/** @type {any} */ one) => one.name);
  const choose = (/** @type {string} */ one, /** @type {boolean} */ isOn) => setChosen(isOn ? [...chosen, one] : chosen.filter((other) => other !== one));
  const open = () => {
    reset();
    setChosen([]);
  };
  const add = async () => {
    // The same request would change an existing database.
    if (names.includes(name)) throw new Error(`${stack.name} already has a service ${name}. Choose another name.`);
    if (!all && !chosen.length) throw new Error("Choose at least one service.");
    const database = { engine, services: all ? null : chosen, variable: variable || null, image: image || null };
    return patch(settingsPath(stack.name), { services: { [name]: { database } } });
  };
  const flags = [["--name", name !== engine && name], ["--variable", variable], ["--image", image], ...(all ? [] : chosen.map((one) => ["--service", one]))];
  const usual = engine === "redis" ? "REDIS_URL" : "DATABASE_URL";
  return html`<${Action} needs=${NEEDS} namespace=${stack.name} label="Add a database" confirm="Add" opened=${open} done=${`Adding ${name}`} run=${add}
    command=${["database", "add", engine, "-n", stack.name, ...flags.filter(([, value]) => value).flat()]}
    about=${`It gets a generated password and a volume. The connected services restart with its URL in ${variable || usual}, and their migrations run again.`}>
    ${field("engine", "Engine", { type: "choice", options: Object.entries(ENGINES), more: { autofocus: true } })}
    ${field("name", "Name", { hint: "Also its host name. A removed database of this name gets its data back.", more: { placeholder: engine } })}
    ${field("all", "Connect all services", { hint: "Including later ones, but no database servers." })}
    ${!all && names.filter((one) => !databases.includes(one)).map((one) => html`<${Check} key=${one} label=${one} value=${chosen.includes(one)} set=${(/** @type {boolean} */ isOn) => choose(one, isOn)} />`)}
    <${MoreFields}>
      ${field("variable", "Variable", { more: { placeholder: usual } })} ${field("image", "Image", { hint: "Leave empty for the cluster's default." })}
    <//>
  <//>`;
}

/** @param {{stack: any, database: any}} props `database`: from the stack's settings */
export function RemoveDatabase({ stack, database: { name, variable, services, volume } }) {
  const clients = services.length ? ` These services restart without ${variable}: ${services.join(", ")}.` : "";
  return html`<${Action} needs=${NEEDS} namespace=${stack.name} label="Remove" kind="danger" title=${`Remove the database ${name}?`} done=${`Removing ${name}`}
    command=${["database", "rm", name, "-n", stack.name]} about=${`The volume ${volume} keeps its data, and adding ${name} again finds it.${clients}`}
    run=${() => patch(settingsPath(stack.name), { services: { [name]: { spec: null } } })} />`;
}
