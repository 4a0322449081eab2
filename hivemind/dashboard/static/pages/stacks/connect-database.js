// How to connect to an added database. Its URL is fetched only on request, because the audit log records that.

import { get, part, withQuery } from "../../core/api.js";
import { html, useState } from "../../core/html.js";
import { useLive } from "../../core/live.js";
import { may } from "../../core/session.js";
import { CopyableLine } from "../../parts/command.js";
import { Dialog } from "../../parts/dialog.js";
import { Loading, Problem } from "../../parts/state.js";

/** @typedef {{stack: string, name: string}} Database */

/** @param {Database} database @param {string} end */
const pathOf = ({ stack, name }, end) => withQuery(`/databases/${part(name)}/${end}`, { namespace: stack });

/** @param {Database} props */
export function ConnectDatabase(props) {
  const [isShown, setShown] = useState(false);
  if (!may("GET /databases/{app_name}/login", props.stack)) return null;
  return html`<button type="button" class="button primary" onClick=${() => setShown(true)}>Connect</button>
    ${isShown && html`<${Dialog} title=${`Connect to ${props.name}`} wide close=${() => setShown(false)}><${Login} ...${props} /><//>`}`;
}

/** @param {Database} database */
function Login(database) {
  const { data: login, error } = useLive(pathOf(database, "login"), { every: 5 });
  const [urls, setUrls] = useState(/** @type {any} */ (null));
  const [refusal, setRefusal] = useState(/** @type {any} */ (null));
  const reveal = () => {
    setRefusal(null);
    return get(pathOf(database, "url")).then(setUrls, setRefusal);
  };
  if (!login) return error ? html`<${Problem} error=${error} />` : html`<${Loading} />`;
  return html`<div class="database-login">
    <${Problem} error=${refusal ?? error} />
    ${login.outdated_apps.length > 0 && html`<p class="problem">These services still have an older password: ${login.outdated_apps.join(", ")}.</p>`}
    <${Entry} title="URL for the stack's services" line=${urls?.url ?? login.url} what="URL" />
    ${urls
      ? html`<${Entry} title="URL through the forwarded port" line=${urls.local_url} what="local URL" /><${Entry} title="password" line=${urls.password} what="password" />`
      : may("GET /databases/{app_name}/url", database.stack) &&
        html`<p><button type="button" class="button" onClick=${reveal}>Reveal the URL</button> <span class="faint">The audit log records this.</span></p>`}
    ${login.commands.map((/** @type {any} */ one) => html`<${Entry} key=${one.purpose} title=${one.purpose} line=${one.command} what="command" />`)}
  </div>`;
}

/** @param {{title: string, line: string, what: string}} props */
function Entry({ title, line, what }) {
  return html`<div><p class="faint">${title[0].toUpperCase() + title.slice(1)}</p><${CopyableLine} line=${line} what=${what} /></div>`;
}
