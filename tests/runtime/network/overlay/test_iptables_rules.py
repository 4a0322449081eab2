"""Tests that missing iptables rules are added, existing ones stay, and all can be removed."""

import pytest
from msgspec.structs import replace

from consensus.model.overlay_network import OverlayMode
from runtime.network.overlay import iptables_rules
from runtime.network.overlay.iptables_rules import CHAIN, CLOSED, INPUT, NODES, PUBLISHED, ROUTED
from runtime.network.overlay.plan import OverlayPlan
from tests.runtime.network.overlay.fakes import FakeTables, plan_of

_BARE = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\nCOMMIT\n*nat\n:POSTROUTING ACCEPT [0:0]\nCOMMIT\n"
_DOCKER = """*filter
:FORWARD DROP [0:0]
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A DOCKER-USER -j RETURN
COMMIT
*nat
:POSTROUTING ACCEPT [0:0]
COMMIT
"""
_DROPPING = _BARE.replace(":FORWARD ACCEPT", ":FORWARD DROP")
_NEW = "-m conntrack ! --ctstate RELATED,ESTABLISHED"
_FIRST = f"-A FORWARD {_NEW} -j {ROUTED}"


def _make_plan(*, ipv6: bool) -> OverlayPlan:
    plan = replace(plan_of(2), subnet6="fd12::/64", ranges6=("fd12::/48",))
    return iptables_rules.convert_plan_to_ipv6(plan) if ipv6 else plan


def _converge_rules(tables: FakeTables, plan: OverlayPlan, *, is_open: bool = False) -> None:
    tables.restore(iptables_rules.render_restore_input(tables.saved, plan, "eth0", is_open=is_open) or "")
    assert iptables_rules.render_restore_input(tables.saved, plan, "eth0", is_open=is_open) is None


def _list_rules(tables: FakeTables, chain: str) -> list[str]:
    return [row.removeprefix(f"-A {chain} ") for row in tables.tables["filter"] if row.startswith(f"-A {chain} ")]


@pytest.mark.parametrize("ipv6", [False, True])
@pytest.mark.parametrize("saved", ["", _BARE, _DOCKER, _DOCKER.replace("DROP", "ACCEPT"), _DROPPING])
@pytest.mark.parametrize(
    "change", ["-I FORWARD -j ACCEPT", "-I INPUT -j ACCEPT", "-F FORWARD", f"-F {ROUTED}", f"-I {CLOSED} -j ACCEPT"]
)
def test_routed_connections_are_dropped_before_any_other_rule(saved: str, change: str, ipv6: bool) -> None:
    tables, plan = FakeTables(saved), _make_plan(ipv6=ipv6)
    _converge_rules(tables, plan)
    tables.restore(f"*filter\n{change}\nCOMMIT\n")
    _converge_rules(tables, plan)
    assert _list_rules(tables, "FORWARD")[0] == f"{_NEW} -j {ROUTED}"
    assert ipv6 or _list_rules(tables, "INPUT")[0].endswith(CLOSED)
    closed = _list_rules(tables, CLOSED)
    assert f"-d {plan.ranges[0]} -j DROP" in closed
    assert "-j ACCEPT" not in closed
    routed = _list_rules(tables, ROUTED)
    assert [rule for rule in routed if not rule.endswith("-j DOCKER-USER")] == closed
    assert (f"-d {plan.ranges[0]} -j DOCKER-USER" in routed) == ("DOCKER-USER" in saved)


@pytest.mark.parametrize("ending", [[], ["-j RETURN"]])
def test_the_docker_user_chain_ends_with_the_drop_after_the_admins_rules(ending: list[str]) -> None:
    """This jump stays in force when a restarting Docker inserts its rules at the top of FORWARD."""
    tables = FakeTables(_DOCKER if ending else _DOCKER.replace("-A DOCKER-USER -j RETURN\n", ""))
    _converge_rules(tables, plan_of(2))
    admitted = "-s 192.0.2.7/32 -j ACCEPT"
    tables.restore(f"*filter\n{'-I DOCKER-USER 2' if ending else '-A DOCKER-USER'} {admitted}\nCOMMIT\n")
    _converge_rules(tables, plan_of(2))
    assert _list_rules(tables, "DOCKER-USER") == [f"-j {CHAIN}", admitted, f"{_NEW} -j {CLOSED}", *ending]


def test_each_ip_version_admits_its_own_networks() -> None:
    for ipv6, expected in ((False, ["-s 192.0.2.7/32 ", ""]), (True, ["-s fd99::/64 "])):
        tables = FakeTables(_BARE)
        _converge_rules(tables, replace(_make_plan(ipv6=ipv6), routed_from=("192.0.2.7/32", "fd99::/64", "0.0.0.0/0")))
        accepting = [rule for rule in _list_rules(tables, ROUTED) if rule.endswith("ACCEPT") and "-d " in rule]
        assert [rule.partition("-d ")[0] for rule in accepting] == expected


def test_other_nodes_are_admitted_at_their_own_addresses() -> None:
    tables, plan = FakeTables(_BARE), plan_of(2)
    _converge_rules(tables, plan)
    assert f"-s {plan.peers[0].address}/32 -j RETURN" in _list_rules(tables, ROUTED)


def test_an_open_node_has_no_drop_rules() -> None:
    tables = FakeTables(_DOCKER)
    _converge_rules(tables, plan_of(2))
    _converge_rules(tables, plan_of(2), is_open=True)
    assert ROUTED not in tables.saved
    assert CLOSED not in tables.saved


def test_the_docker_user_chain_can_reject_clients_of_published_ports() -> None:
    """Also after the reload of a firewall, when Docker inserts its own rules before all others."""
    refused = "-A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -j DROP"
    tables = FakeTables(_DOCKER.replace("-A DOCKER-USER", f"{refused}\n-A DOCKER-USER"))
    published = f"-A FORWARD -j {PUBLISHED}"
    for moved in (False, True):
        if moved:
            tables.tables["filter"].remove(published)
            tables.restore(f"*filter\n{published.replace('-A', '-I', 1)}\nCOMMIT\n")
        tables.restore(iptables_rules.render_restore_input(tables.saved, plan_of(2), "eth0") or "")
        entered = [row for row in tables.tables["filter"] if row.startswith("-A FORWARD ")]
        assert entered == [_FIRST, f"-A FORWARD -j {NODES}", "-A FORWARD -j DOCKER-USER", published]
        assert iptables_rules.render_restore_input(tables.saved, plan_of(2), "eth0") is None


@pytest.mark.parametrize(
    ("rule", "entered"),
    [
        (":INPUT ACCEPT [0:0]", False),
        (":INPUT DROP [0:0]", True),
        (":INPUT ACCEPT [0:0]\n-A INPUT -i eth0 -j REJECT", True),
    ],
)
def test_the_nodes_own_addresses_are_opened_if_other_rules_may_drop(rule: str, entered: bool) -> None:
    tables = FakeTables(_BARE.replace(":INPUT ACCEPT [0:0]", rule))
    tables.restore(iptables_rules.render_restore_input(tables.saved, plan_of(2), "eth0") or "")
    jump = f"-A INPUT -d 10.244.0.0/24 -j {INPUT}"
    assert [row for row in tables.tables["filter"] if row.startswith("-A INPUT ")][1:2] == [jump][: int(entered)]
    assert iptables_rules.render_restore_input(tables.saved, plan_of(2), "eth0") is None


@pytest.mark.parametrize("ipv6", [False, True])
@pytest.mark.parametrize(
    ("policy", "is_open", "dropped"), [("DROP", True, True), ("ACCEPT", True, False), ("DROP", False, False)]
)
def test_an_open_network_of_docker_28_does_not_undo_the_policy(ipv6, policy, is_open, dropped) -> None:
    opening = ":DOCKER - [0:0]\n-A DOCKER ! -i hivemind0 -o hivemind0 -j ACCEPT\n" if is_open else ""
    tables = FakeTables(_DOCKER.replace("DROP", policy).replace("-A FORWARD", f"{opening}-A FORWARD"))
    plan = _make_plan(ipv6=ipv6)
    tables.restore(iptables_rules.render_restore_input(tables.saved, plan, "eth0") or "")
    rule = f"-A {PUBLISHED} ! -i hivemind0 -o hivemind0 -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP"
    assert (f"{rule}\n" in tables.saved and f"-A FORWARD -j {PUBLISHED}\n" in tables.saved) == dropped
    assert iptables_rules.render_restore_input(tables.saved, plan, "eth0") is None


def test_without_the_docker_user_chain_the_overlay_hooks_into_forward() -> None:
    """Docker's nftables back end has no chains in iptables, where ufw may still drop by policy."""
    tables = FakeTables(_DROPPING)
    tables.restore(iptables_rules.render_restore_input(tables.saved, plan_of(2), "eth0") or "")
    entered = {row for row in tables.tables["filter"] if row.startswith("-A FORWARD ")}
    assert entered == {_FIRST, f"-A FORWARD -j {CHAIN}", f"-A FORWARD -j {PUBLISHED}"}
    assert "DOCKER" not in tables.saved


def test_a_network_closed_by_docker_is_opened_for_other_nodes() -> None:
    """Docker 28 closes networks that an older version created."""
    closed = "*raw\n:PREROUTING ACCEPT [0:0]\n-A PREROUTING -d 10.244.0.2/32 ! -i hivemind0 -j DROP\nCOMMIT\n"
    tables = FakeTables(_DOCKER + closed)
    tables.restore(iptables_rules.render_restore_input(tables.saved, plan_of(2), "eth0") or "")
    rules = [row for row in tables.tables["raw"] if row.startswith("-A ")]
    assert rules[0] == f"-A PREROUTING -d 10.244.0.0/24 -j {CHAIN}"
    assert rules[-1] == f"-A {CHAIN} -s 10.244.0.0/16 -i hivemind-vxlan -j ACCEPT"
    assert iptables_rules.render_restore_input(tables.saved, plan_of(2), "eth0") is None
    tables.restore(iptables_rules.render_removal_input(tables.saved) or "")
    assert tables.saved == _DOCKER + closed


def test_containers_of_one_node_reach_each_other_without_the_rule_of_the_engine() -> None:
    assert "-A HIVEMIND-OVERLAY -i hivemind0 -o hivemind0 -j ACCEPT" in iptables_rules.make_filter_table_rules(
        plan_of(2), "eth0"
    )


def test_direct_routes_add_rules_for_the_underlay() -> None:
    plan = plan_of(2)
    through = iptables_rules.make_filter_table_rules(plan, "eth0")
    both = iptables_rules.make_filter_table_rules(replace(plan, direct_nodes=frozenset()), "eth0")
    assert [rule for rule in both if "eth0" not in rule] == through
    assert len(both) == len(through) + 3


@pytest.mark.parametrize("saved", [_BARE, _DOCKER, _DROPPING])
@pytest.mark.parametrize("mode", [OverlayMode.VXLAN, OverlayMode.HOST_GW])
def test_rules_are_added_once_and_removed_completely(saved: str, mode: OverlayMode) -> None:
    plan, tables = plan_of(2, mode), FakeTables(saved)
    text = iptables_rules.render_restore_input(tables.saved, plan, "eth0")
    assert text is not None
    tables.restore(text)
    assert iptables_rules.render_restore_input(tables.saved, plan, "eth0") is None
    entry_chain = {_BARE: None, _DOCKER: "DOCKER-USER", _DROPPING: "FORWARD"}[saved]
    jumps = [row for row in tables.tables["filter"] if row.endswith(f"-j {CHAIN}")]
    assert jumps == ([] if entry_chain is None else [f"-A {entry_chain} -j {CHAIN}"])
    removal = iptables_rules.render_removal_input(tables.saved)
    assert removal is not None
    tables.restore(removal)
    assert tables.saved == saved
    assert iptables_rules.render_removal_input(saved) is None


def test_a_changed_range_and_subnet_replace_the_old_rules() -> None:
    plan, tables = plan_of(2), FakeTables(_DOCKER)
    tables.restore(iptables_rules.render_restore_input(tables.saved, plan, "eth0") or "")
    grown = replace(plan, ranges=(*plan.ranges, "10.246.0.0/16"), subnet="10.246.0.0/24")
    tables.restore(iptables_rules.render_restore_input(tables.saved, grown, "eth0") or "")
    assert iptables_rules.render_restore_input(tables.saved, grown, "eth0") is None
    assert "10.244.0.0/24" not in tables.saved
    assert f"-A {CHAIN} -d 10.246.0.0/16 -j RETURN" in tables.tables["nat"]


def test_packets_within_the_cluster_are_not_masqueraded() -> None:
    rules = iptables_rules.make_nat_table_rules(plan_of(2))
    assert rules[-1] == f"-A {CHAIN} ! -o hivemind0 -j MASQUERADE"
    assert f"-A {CHAIN} -d 10.244.0.0/16 -j RETURN" in rules[:-1]
