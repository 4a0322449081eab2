// The operations that wait for another one, with the command that ends it.

import { html } from "../core/html.js";
import { useRows } from "../core/live.js";
import { may } from "../core/session.js";
import { Advice } from "./advice.js";
import { prose } from "./state.js";

/** @param {{namespace?: string}} props `namespace`: by default all, and the nodes */
export function WaitingOperations({ namespace }) {
  const path = `/operations?status=waiting${namespace ? `&namespace=${encodeURIComponent(namespace)}` : ""}`;
  const { rows } = useRows(may("GET /operations", namespace) ? path : null, { every: 5 });
  return (rows ?? []).map((row) =>
    namespace
      ? html`<${Advice} key=${row.message} stack=${namespace} text=${row.message} />`
      : html`<p class="caution" role="note" key=${`${row.namespace} ${row.message}`}>${row.namespace && `${row.namespace}: `}${prose(row.message)}</p>`,
  );
}
