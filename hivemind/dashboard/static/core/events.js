// Events as sentences, with the page about them.

import { kindName } from "./format.js";
import { to } from "./router.js";

/** Events that change what runs; the others are steps of them. */
export const CHANGES =
  "app_created,app_deleted,deployment_started,deployment_completed,deployment_failed,deployment_rolled_back,app_scaled,node_joined,node_left,node_health_changed,alert_created,alert_resolved,backup_failed,volume_data_missing,volume_reset,volume_moved,volume_failed_over,kept_copy_created,kept_copy_restored,kept_copy_deleted,kept_copy_lost,pipeline_run_succeeded,pipeline_run_failed,run_failed,secret_updated,tenant_created,address_moved,certificate_issued";

/** By the beginning of a type: the page, and the field with the name of what it is about. @type {[string, string, string][]} */
const SUBJECTS = [
  ["container_", "apps", "app"],
  ["app_", "apps", "name"],
  ["deployment_", "apps", "app"],
  ["run_", "jobs", "job"],
  ["pipeline_", "pipelines", "pipeline"],
  ["backup_", "volumes", "volume"],
  ["volume_", "volumes", "volume"],
  ["kept_copy_", "kept-copies", "volume"],
  ["service_", "network", "name"],
  ["address_", "network/addresses", "name"],
  ["secret_", "secrets", "name"],
  ["config_file_", "configs", "name"],
  ["certificate_", "certificates", "name"],
  ["tenant_", "tenants", "id"],
  ["cloud_machine_", "machines", "name"],
  ["node_pool_", "machines", "name"],
  ["node_", "nodes", "node_id"],
  ["alert_", "alerts", "resource"],
];

/**
 * @param {{type: string, data: any}} event
 * @returns {{what: string, about: string, namespace: string, detail: string, href: string, tone: string}}
 */
export function described({ type, data }) {
  const [, page = "", field = ""] = SUBJECTS.find(([start]) => type.startsWith(start)) ?? [];
  const reference = String(data[field] ?? data.app_name ?? data.app ?? data.name ?? data.node_id ?? data.resource ?? data.id ?? "");
  const alert = page === "alerts";
  // Names in other namespaces than the default one come as "shop/web".
  const [about, namespace = data.namespace ?? ""] = alert ? [reference] : reference.split("/").reverse();
  const ended = type === "container_stopped" && (data.exit_code ?? null) !== null && `exited with code ${data.exit_code}`;
  const where = type.startsWith("container_") && data.node_id && `${data.name} on ${data.node_id}`;
  const step = type === "deployment_step" && data.total_steps && `${data.current_step} of ${data.total_steps}`;
  const detail = [where, step, data.message || ended].filter(Boolean).join(": ") || (data.new_replicas ?? data.replicas) || data.reason || data.image || "";
  const state = `${type} ${data.new_status ?? ""} ${type === "container_stopped" ? data.status : ""}`;
  const tone = /failed|missing|lost|left|unhealthy|alert_created/.test(state) ? "bad" : /completed|succeeded|resolved|joined|issued|healthy/.test(state) ? "good" : "quiet";
  const gone = /deleted|left/.test(type);
  // Events of certificates do not say the namespace.
  const listed = alert || page === "machines" || page === "network/addresses" || page === "kept-copies" || page === "certificates" || gone || !about;
  const href = !page ? "" : listed ? page : page === "network" ? to(page, "services", about, namespace || "default") : to(page, about, "", namespace || "default");
  // "node healthy" rather than "node health changed". A container without a check has the health "none" once it is ready.
  const what = kindName(data.new_status ? type.replace("health_changed", data.new_status === "none" ? "ready" : data.new_status) : type);
  return { what, about, namespace, detail: String(detail), tone, href };
}
