// What a failing replica has written last, which often tells why it fails.

import { get, part } from "../../core/api.js";
import { useEffect, useState } from "../../core/html.js";
import { may } from "../../core/session.js";

const isInCrashLoop = (/** @type {any} */ replica) => replica.findings?.some((/** @type {any} */ finding) => finding.kind === "crash_loop");

/** A replica that has started and fails, also between two crashes; undefined if there is none. @param {any} app */
export const findFailingReplica = (app) =>
  app.containers.find((/** @type {any} */ one) => one.started_at && (one.status === "failed" || one.health === "unhealthy" || isInCrashLoop(one)));

/** The last lines of a replica; "" if there are none, or no replica. @param {any} replica @param {string} namespace */
export function useLastLines(replica, namespace) {
  const [read, setRead] = useState({ id: "", text: "" });
  useEffect(() => {
    if (!replica || !may("GET /containers/{container_id}/logs", namespace)) return;
    let isCurrent = true;
    const show = (/** @type {string} */ text) => isCurrent && setRead({ id: replica.id, text });
    get(`/containers/${part(replica.id)}/logs`, { tail: 8 }).then(
      ({ logs }) => show(logs),
      () => show(""), // Its node may be away; the status tells.
    );
    return () => (isCurrent = false);
  }, [replica?.id, replica?.restart_count, replica?.status]);
  return read.id === replica?.id ? read.text : "";
}
