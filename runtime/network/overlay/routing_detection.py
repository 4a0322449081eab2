"""Detect whether the iptables rules of a node before version 0.9 let any other machine route to its containers.

The question is whether some new connection could pass, from any sender and to any port. So a condition that is not
understood may hold, and a mistake keeps a node as it was, with an alert. Rules in DOCKER-USER are ignored, because they
still apply once the node is closed. This module does no I/O.
"""

import ipaddress
import re
from collections.abc import Iterator, Sequence

from runtime.network.overlay import iptables_rules
from runtime.network.overlay.iptables_rules import OWN_CHAINS, ROUTED, USER_CHAIN
from runtime.network.overlay.plan import BRIDGE, OverlayPlan, is_engine_bridge

_RULE = re.compile(r"-A \S+(.*?) -[jg] (\S+)")
_COMMENT = re.compile(r' -m comment --comment (?:"(?:[^"\\]|\\.)*"|\S+)')
_OPTION = re.compile(r" (! )?(--?[a-z][\w-]*)(?: ([^-!]\S*))?")


def may_accept_routed_packets(saved: str, plan: OverlayPlan) -> bool:
    """Return whether another machine may be able to connect to a container. `saved` is the output of iptables-save."""
    lines = iptables_rules.split_by_table(saved).get("filter", [])
    if any(line.startswith(f"-A {ROUTED} ") for line in lines):
        return False
    if plan.excluded:
        # The earlier rules took the machines of such a network for containers.
        return True
    if iptables_rules.has_open_network_under_drop_policy(lines) and (user := f"-A FORWARD -j {USER_CHAIN}") in lines:
        # The overlay's rule after this jump drops the packets. It is missing after a reboot, until the daemon starts.
        lines = [
            line for index, line in enumerate(lines) if index < lines.index(user) or not line.startswith("-A FORWARD ")
        ]
    verdict = _trace_chain(lines, "FORWARD", plan)
    return not any(line.startswith(":FORWARD DROP") for line in lines) if verdict is None else verdict


def _trace_chain(lines: Sequence[str], chain: str, plan: OverlayPlan) -> bool | None:
    """Return True if the chain may accept a routed connection, False if it drops them all, and otherwise None."""
    may_return = False
    for line in lines:
        rule = _RULE.match(_COMMENT.sub("", line)) if line.startswith(f"-A {chain} ") else None
        if rule is None or rule[2] in (USER_CHAIN, *OWN_CHAINS):
            continue
        results, target = list(_evaluate_conditions(rule[1], plan)), rule[2]
        if False in results:
            continue
        verdicts = {"ACCEPT": True, "DROP": False, "REJECT": False}
        verdict = verdicts[target] if target in verdicts else _trace_chain(lines, target, plan)
        if verdict:
            return True
        may_return = may_return or target == "RETURN"
        if all(results) and (verdict is False or target == "RETURN"):
            return None if may_return else False
    return None


def _evaluate_conditions(text: str, plan: OverlayPlan) -> Iterator[bool | None]:
    """Yield whether each condition holds for all routed connections (True), for none (False), or for some (None)."""
    for negation, option, value in _OPTION.findall(text):
        if option != "-m":
            result = _evaluate_condition(option, value, plan)
            yield None if result is None else result != bool(negation)


def _evaluate_condition(option: str, value: str, plan: OverlayPlan) -> bool | None:
    if option == "-o":
        return BRIDGE.startswith(value[:-1]) if value.endswith("+") else value == BRIDGE
    if option in ("--ctstate", "--state"):
        return "NEW" in value.split(",")
    if option == "-i" and (value in (BRIDGE, "lo") or is_engine_bridge(value)):
        return False
    if option == "-p" and value in ("icmp", "ipv6-icmp"):
        return False
    if option == "-d" and re.fullmatch(r"[^/]+/\d+", value):
        return None if ipaddress.ip_network(value, strict=False).overlaps(ipaddress.ip_network(plan.subnet)) else False
    return None
