// What a failing replica has written last, which often tells why it fails.

import { get, part } from "../../core/api.js";
import { html, useEffect, useState } from "../../core/html.js";
import { may } from "../../core/session.js";

/** A replica that has started and fails; undefined if there is none. @param {any} app */
export const findFailingReplica = (app) => app.containers.find((/** @type {any} */ one) => one.started_at && (one.status === "failed" || one.health === "unhealthy"));

/** Nothing if there are no lines. @param {{replica: any, namespace: string, frame?: (lines: any) => any}} props `frame`: what stands around them */
export function LastLines({ replica, namespace, frame = (lines) => lines }) {
  const [text, setText] = useState("");
  useEffect(() => {
    if (!may("GET /containers/{container_id}/logs", namespace)) return;
    get(`/containers/${part(replica.id)}/logs`, { tail: 8 }).then(
      ({ logs }) => setText(logs),
      () => setText(""), // Its node may be away; the status tells.
    );
  }, [replica.restart_count, replica.status]);
  return text && frame(html`<pre class="last">${text}</pre>`);
}
