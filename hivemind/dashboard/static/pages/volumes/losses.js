// What an order would do to a volume's data, and the way back from it.

import { get, part, post, withQuery } from "../../core/api.js";
import { html, useEffect, useState } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { inNamespace } from "../../parts/command.js";
import { Action } from "../../parts/dialog.js";
import { Loading, Problem, prose } from "../../parts/state.js";

/**
 * Says what an order loses, and whether that is kept.
 * @param {{name: string, namespace: string, order: Record<string, string | undefined>, seen?: (preview: any) => void}} props
 *   `order`: the query of GET /volumes/{volume_name}/replacement
 */
export function Loss({ name, namespace, order, seen }) {
  const path = withQuery(`/volumes/${part(name)}/replacement`, { namespace, ...order });
  const [answer, setAnswer] = useState(/** @type {{path: string, preview?: any, error?: Error} | null} */ (null));
  useEffect(() => {
    let current = true;
    seen?.(null);
    get(path).then(
      (preview) => {
        if (!current) return;
        setAnswer({ path, preview });
        seen?.(preview);
      },
      (error) => current && setAnswer({ path, error }),
    );
    return () => (current = false);
  }, [path]);
  if (answer?.path !== path) return html`<${Loading} />`;
  if (answer.error) return html`<${Problem} error=${answer.error} />`;
  return answer.preview.message && html`<p class=${answer.preview.is_kept ? "" : "warning"}>${prose(answer.preview.message)}</p>`;
}

/** The button that takes the last replacement back; nothing if there was none. @param {{volume: any}} props */
export function Undo({ volume: { name, namespace } }) {
  const copy = useRows("/kept-copies").rows?.find((one) => one.is_undo && one.volume === name && one.namespace === namespace);
  const [shown, setShown] = useState(/** @type {any} */ (null));
  if (!copy) return null;
  return html`<${Action} needs="POST /volumes/{volume_name}/undo" namespace=${namespace} label="Undo" title=${`Restore the previous data of ${name}?`} command=${["volume", "undo", name, ...inNamespace(namespace)]}
    run=${() => post(`/volumes/${part(name)}/undo?namespace=${part(namespace)}`, { kept_copy: shown?.source ?? copy.id })} done=${`${name} has its previous data again`}>
    <${Loss} name=${name} namespace=${namespace} order=${{ by: "undo" }} seen=${setShown} />
  <//>`;
}
