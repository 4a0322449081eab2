"""Translates Kubernetes NetworkPolicies into Hivemind network policies. Pure."""

import ipaddress
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from api.formats.kubernetes.objects import (
    IpBlock,
    LabelSelector,
    NetworkPolicySettings,
    PolicyPeer,
    PolicyPort,
    PolicyRule,
)
from consensus.model.namespace import make_valid_name
from consensus.model.network_policy import NAMESPACE_LABEL, LabelExpression

PortNumbers = Callable[[str, str], Sequence[int]]
"""A function that returns the numbers of the container ports with a given protocol and name."""


class NotCarried(Exception):
    """A NetworkPolicy uses a feature that Hivemind's policies lack. The message names the field."""


def make_policy_name(namespace: str, name: str) -> str:
    """Return the cluster-wide name for a namespace's policy, since Hivemind's policy names are not namespaced."""
    return make_valid_name(f"{namespace}.{name}")


def translate_policy(
    namespace: str, name: str, policy: NetworkPolicySettings, port_numbers: PortNumbers
) -> dict[str, Any]:
    """Return the fields of the network policy.

    Raises:
        NotCarried: the cluster cannot enforce the policy as it is.
    """
    types = policy.policy_types or ["Ingress", *(["Egress"] if policy.egress else [])]
    rules: dict[str, list[dict[str, Any]]] = {}
    for direction, peers_field, given in (("ingress", "from", policy.ingress), ("egress", "to", policy.egress)):
        rules[f"{direction}_rules"] = [
            found
            for i, rule in enumerate(given or ())
            if (found := _translate_rule(f"{direction}[{i}]", rule, peers_field, port_numbers)) is not None
        ]
    return {
        "name": make_policy_name(namespace, name),
        "namespace": namespace,
        "selector": _translate_selector("podSelector", policy.pod_selector),
        "policy_types": [each.lower() for each in types],
        **{key: value for key, value in rules.items() if value},
    }


def _translate_rule(place: str, rule: PolicyRule, peers_field: str, port_numbers: PortNumbers) -> dict[str, Any] | None:
    """Translate a rule, or return None if its peers select nothing, because it then allows nothing."""
    given = (rule.from_ if peers_field == "from" else rule.to) or ()
    peers = [found for i, peer in enumerate(given) for found in _translate_peers(f"{place}.{peers_field}[{i}]", peer)]
    if given and not peers:
        return None
    ports = [
        found
        for i, port in enumerate(rule.ports or ())
        for found in _translate_ports(f"{place}.ports[{i}]", port, port_numbers)
    ]
    return {**({"ports": ports} if ports else {}), **({peers_field: peers} if peers else {})}


def _translate_peers(place: str, peer: PolicyPeer) -> Iterator[Mapping[str, Any]]:
    if peer.ip_block is not None:
        yield from ({"ip_block": block} for block in _subtract_excepted_ranges(f"{place}.ipBlock", peer.ip_block))
        return
    pods = {} if peer.pod_selector is None else _translate_selector(f"{place}.podSelector", peer.pod_selector)
    if peer.namespace_selector is None:
        yield {"selector": pods}
        return
    conditions = list(_translate_expressions(f"{place}.namespaceSelector", peer.namespace_selector))
    conditions += [
        _make_label_equals(key, value) for key, value in (peer.namespace_selector.match_labels or {}).items()
    ]
    # The only label that a namespace has is its name.
    if all(each.key == NAMESPACE_LABEL or each.holds({}) for each in conditions):
        own = [each for each in conditions if each.key == NAMESPACE_LABEL]
        yield {"selector": _make_namespaced_pod_selector(pods, own)}


def _make_namespaced_pod_selector(pods: dict[str, Any], conditions: list[LabelExpression]) -> dict[str, Any]:
    """Return a selector for `pods` in the namespaces whose names meet the conditions."""
    match conditions:
        case [LabelExpression(operator="In", values=[name])]:
            return {**pods, "namespace": name}
        case _:
            expressions = [*pods.get("expressions", ()), *msgspec.to_builtins(conditions)]
            return {**pods, "namespace": "*", **({"expressions": expressions} if expressions else {})}


def _subtract_excepted_ranges(place: str, block: IpBlock) -> Iterable[str]:
    """Return the ranges that make up `block` without its exceptions."""
    try:
        ranges = [ipaddress.ip_network(block.cidr, strict=False)]
        for exception in map(ipaddress.ip_network, block.except_ or ()):
            rest: list[Any] = []
            for each in ranges:
                is_part = each.version == exception.version and exception.subnet_of(each)  # type: ignore[arg-type]
                rest += each.address_exclude(exception) if is_part else [each]  # type: ignore[arg-type]
            ranges = rest
    except ValueError as error:
        raise NotCarried(f"{place}: {error}") from None
    return map(str, ranges)


def _translate_selector(place: str, selector: LabelSelector) -> dict[str, Any]:
    expressions = msgspec.to_builtins(list(_translate_expressions(place, selector)))
    labels = {key: value or "" for key, value in (selector.match_labels or {}).items()}
    return {"labels": labels, **({"expressions": expressions} if expressions else {})}


def _translate_expressions(place: str, selector: LabelSelector) -> Iterator[LabelExpression]:
    for i, condition in enumerate(selector.match_expressions or ()):
        fields = {"key": condition.key, "operator": condition.operator, "values": condition.values or []}
        try:
            yield msgspec.convert(fields, LabelExpression)
        except msgspec.ValidationError as error:
            raise NotCarried(f"{place}.matchExpressions[{i}]: {error}") from None


def _make_label_equals(key: str, value: str | None) -> LabelExpression:
    return LabelExpression(key, "In", [value or ""])


def _translate_ports(place: str, port: PolicyPort, port_numbers: PortNumbers) -> Iterator[dict[str, Any]]:
    if port.protocol not in ("TCP", "UDP"):
        raise NotCarried(f"{place}.protocol: expected TCP or UDP, got {port.protocol}")
    if isinstance(port.port, str):
        numbers = port_numbers(port.protocol.lower(), port.port)
        if not numbers:
            raise NotCarried(f"{place}.port: no container has a port {port.port!r}")
        yield from ({"protocol": port.protocol, "port_min": number} for number in numbers)
        return
    last = port.end_port or port.port
    bounds = {} if port.port is None else {"port_min": port.port, "port_max": last}
    yield {"protocol": port.protocol, **bounds}
