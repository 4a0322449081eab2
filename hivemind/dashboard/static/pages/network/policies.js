// Network policies: which containers may reach which.

import { part, post } from "../../core/api.js";
import { html } from "../../core/html.js";
import { useRows } from "../../core/live.js";
import { actions } from "../../parts/columns.js";
import { Delete } from "../../parts/dialog.js";
import { lines, text } from "../../parts/settings.js";
import { SpecAction, replace } from "../../parts/spec.js";
import { Empty } from "../../parts/state.js";
import { Table } from "../../parts/table.js";

/** Labels and conditions as "app=web and tier=front in shop". @param {any} selector */
const selected = ({ labels = {}, expressions = [], namespace }) =>
  ([...Object.entries(labels).map(([label, value]) => `${label}=${value}`), ...expressions.map((/** @type {any} */ one) => `${one.key} ${one.operator} ${(one.values ?? []).join("|")}`.trim())].join(" and ") || "all") +
  (namespace ? ` in ${namespace === "*" ? "all namespaces" : namespace}` : "");

/** @param {string} text */
function selector(text) {
  const [, labels, namespace] = text.trim().match(/^(.*?)(?: in (all namespaces|\S+))?$/) ?? [];
  const pairs = labels === "all" ? [] : labels.split(" and ").map((pair) => pair.trim().split("="));
  if (pairs.some((pair) => pair.length !== 2 || !pair[0])) throw new Error(`Expected labels such as app=web, got "${text}"`);
  return { ...(pairs.length && { labels: Object.fromEntries(pairs) }), ...(namespace && { namespace: namespace === "all namespaces" ? "*" : namespace }) };
}

/** @param {any} port */
const portText = ({ port_min: first, port_max: last, protocol = "TCP" }) => `${first ?? "all ports"}${last && last !== first ? `-${last}` : ""}${protocol.toUpperCase() === "TCP" ? "" : `/${protocol.toLowerCase()}`}`;

/** @param {string} text */
function port(text) {
  const [, first, last, protocol] = text.trim().match(/^(\d+)(?:-(\d+))?(?:\/(tcp|udp))?$/i) ?? [];
  if (!first) throw new Error(`Expected a port such as 5432, 8000-8080 or 53/udp, got "${text}"`);
  return { port_min: Number(first), ...(last && { port_max: Number(last) }), ...(protocol && { protocol }) };
}

/** A rule as "app=web, 10.0.0.0/8 at 5432". @param {"from" | "to"} side */
const ruleText = (side) => (/** @type {any} */ rule) => {
  const peers = (rule[side] ?? rule.from ?? []).map((/** @type {any} */ one) => one.ip_block ?? selected(one.selector ?? {}));
  return (peers.join(", ") || "everything") + (rule.ports?.length ? ` at ${rule.ports.map(portText).join(", ")}` : "");
};

/** @param {"from" | "to"} side */
const rule = (side) => (/** @type {string} */ line) => {
  const [peers, ports] = line.split(" at ");
  const peer = (/** @type {string} */ one) => (/^[\d.:a-f]+\/\d+$/i.test(one.trim()) ? { ip_block: one.trim() } : { selector: selector(one) });
  return { ...(peers.trim() !== "everything" && { [side]: peers.split(",").map(peer) }), ...(ports && { ports: ports.split(",").map(port) }) };
};

/** @type {import("../../parts/settings.js").Settings} */
const POLICY = {
  name: text("name"),
  namespace: text("namespace"),
  of: { path: "selector", write: (value) => (value ? selected(value) : "all"), read: selector },
  from: lines("ingress_rules", undefined, ruleText("from"), rule("from")),
  to: lines("egress_rules", undefined, ruleText("to"), rule("to")),
};

/** @type {import("../../parts/table.js").Column[]} */
const COLUMNS = [
  { title: "Policy", value: (policy) => policy.name },
  { title: "Applies to", value: (policy) => `${selected(policy.selector)} (${policy.containers.length})` },
  { title: "Allow inbound from", value: (policy) => (policy.policy_types.includes("ingress") ? policy.ingress_rules.map(ruleText("from")).join("; ") || "nothing" : "everything") },
  { title: "Allow outbound to", value: (policy) => (policy.policy_types.includes("egress") ? policy.egress_rules.map(ruleText("to")).join("; ") || "nothing" : "everything") },
  { title: "Not enforced on", value: (policy) => policy.not_enforced_on.join(", ") },
  actions(
    (policy) => html`<${SpecAction} needs="PUT /security/network-policies/{policy_name}" label="Edit" title=${`Edit ${policy.name}`} settings=${POLICY} fields=${fields} spec=${specOf(policy)} command=${["network-policy", "update", policy.name]}
        save=${(/** @type {any} */ spec, /** @type {any} */ known) => replace(`/security/network-policies/${part(policy.name)}`, spec, known, specOf)} done=${`${policy.name} updated`} />
      <${Delete} needs="DELETE /security/network-policies/{policy_name}" name=${policy.name} about="Connections that only this policy blocks will be allowed." command=${["network-policy", "delete", policy.name]}
        path=${`/security/network-policies/${part(policy.name)}`} />`,
  ),
];

/** What a request that changes the policy takes; its types follow from the rules unless it has others. @param {any} policy */
function specOf({ containers, not_enforced_on, policy_types: types, ...spec }) {
  const usual = types.join() === (spec.egress_rules.length ? "ingress,egress" : "ingress");
  return { ...spec, ...(!usual && { policy_types: types }) };
}

/** @param {any} field */
const fields = (field) => html`${field("of", "Applies to", { required: true, hint: "Container labels, such as app=db, or all." })}
  ${field("from", "Allow inbound from", { type: "area", hint: "One rule per line, such as app=web at 5432, or 10.0.0.0/8. Leave empty to block all inbound traffic.", more: { rows: 3 } })}
  ${field("to", "Allow outbound to", { type: "area", hint: "One rule per line, such as app=db, or 10.0.0.0/8 at 53/udp. Leave empty to allow all outbound traffic.", more: { rows: 3 } })}`;

export function NewPolicy() {
  return html`<${SpecAction} needs="POST /security/network-policies" label="New policy" kind="primary" icon="deploy" settings=${POLICY} spec=${{}} command=${["network-policy", "create"]}
    fields=${(/** @type {any} */ field) => html`<div class="pair">${field("name", "Name", { required: true, more: { autofocus: true } })} ${field("namespace", "Namespace", { hint: "Leave empty for all namespaces." })}</div>${fields(field)}`}
    save=${(/** @type {any} */ spec) => post("/security/network-policies", spec)} done="Policy created" />`;
}

export function Policies() {
  const { rows, error } = useRows("/security/network-policies");
  return html`<${Table} label="policies" rows=${rows} error=${error} columns=${COLUMNS} id=${(/** @type {any} */ policy) => `${policy.namespace}/${policy.name}`}
    empty=${html`<${Empty} title="No network policies yet."><p>A policy restricts the connections to and from the containers that it selects.</p><//>`} />`;
}
