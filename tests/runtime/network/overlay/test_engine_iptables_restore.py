"""Tests that Docker's iptables rules are restored after another program deleted them."""

import pytest

from runtime.network.overlay import iptables_rules
from runtime.network.overlay.engine_iptables_restore import GRACE_S, EngineRules
from tests.runtime.network.overlay.fakes import FakeTables, plan_of

DOCKER_20 = """*filter
:INPUT ACCEPT [10:840]
:FORWARD DROP [3:180]
:DOCKER - [0:0]
:DOCKER-ISOLATION-STAGE-1 - [0:0]
:DOCKER-ISOLATION-STAGE-2 - [0:0]
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j DOCKER
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A DOCKER -d 172.17.0.2/32 ! -i docker0 -o docker0 -p tcp -m tcp --dport 80 -j ACCEPT
-A DOCKER-ISOLATION-STAGE-1 -i docker0 ! -o docker0 -j DOCKER-ISOLATION-STAGE-2
-A DOCKER-ISOLATION-STAGE-1 -j RETURN
-A DOCKER-ISOLATION-STAGE-2 -o docker0 -j DROP
-A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -j DROP
-A DOCKER-USER -j RETURN
COMMIT
*nat
:PREROUTING ACCEPT [0:0]
:POSTROUTING ACCEPT [0:0]
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A POSTROUTING -s 172.17.0.2/32 -d 172.17.0.2/32 -p tcp -m tcp --dport 80 -j MASQUERADE
-A DOCKER -i docker0 -j RETURN
-A DOCKER ! -i docker0 -p tcp -m tcp --dport 8080 -j DNAT --to-destination 172.17.0.2:80
COMMIT
"""
_OTHER_FIREWALL = """*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
:mine - [0:0]
-A INPUT -i eth0 -p tcp -m tcp --dport 23 -j DROP
-A FORWARD -i eth0 -j mine
COMMIT
"""
_FLUSHED = ""


def _normalize_rules(saved: str) -> dict[str, set[str]]:
    """The lines by table, without counters and without the kernel's chains that have the policy ACCEPT."""
    return {
        name: {line.partition(" [")[0] for line in lines if " ACCEPT [" not in line}
        for name, lines in iptables_rules.split_by_table(saved).items()
    }


def _list_chain_rules(tables: FakeTables, chain: str) -> list[str]:
    return [row for rows in tables.tables.values() for row in rows if row.startswith(f"-A {chain} ")]


@pytest.mark.parametrize("left", [_FLUSHED, _OTHER_FIREWALL])
def test_lost_rules_are_restored_once_after_a_grace_period(left: str) -> None:
    known, tables = EngineRules(), FakeTables(left)
    assert known.render_restore_input(DOCKER_20, 0.0) is None
    assert known.render_restore_input(tables.saved, 10.0) is None
    assert known.are_rules_missing
    assert known.render_restore_input(tables.saved, 10.0 + GRACE_S / 2) is None
    text = known.render_restore_input(tables.saved, 10.0 + GRACE_S)
    assert text is not None
    tables.restore(text)
    assert known.render_restore_input(tables.saved, 13.0) is None
    assert not known.are_rules_missing
    before = FakeTables(DOCKER_20)
    for chain in ("FORWARD", "PREROUTING", "POSTROUTING", "DOCKER", "DOCKER-USER", "DOCKER-ISOLATION-STAGE-1"):
        others = _list_chain_rules(FakeTables(left), chain)
        assert _list_chain_rules(tables, chain) == _list_chain_rules(before, chain) + others, chain
    if left == _FLUSHED:
        assert _normalize_rules(tables.saved) == _normalize_rules(DOCKER_20)


def test_rules_that_the_engine_restored_itself_are_left_alone() -> None:
    known = EngineRules()
    known.render_restore_input(DOCKER_20, 0.0)
    assert known.render_restore_input(_FLUSHED, 10.0) is None
    assert known.render_restore_input(DOCKER_20, 10.0 + GRACE_S) is None
    assert not known.are_rules_missing


def test_the_grace_period_begins_again_while_the_engine_creates_its_chains() -> None:
    known, starting = EngineRules(), "*nat\n:DOCKER - [0:0]\nCOMMIT\n"
    known.render_restore_input(DOCKER_20, 0.0)
    known.render_restore_input(_FLUSHED, 10.0)
    assert known.render_restore_input(starting, 10.0 + GRACE_S) is None
    assert known.render_restore_input(starting, 10.0 + 2 * GRACE_S) is not None


def test_without_earlier_rules_nothing_counts_as_lost() -> None:
    known = EngineRules()
    for at_s, saved in enumerate((_OTHER_FIREWALL, _FLUSHED, _FLUSHED, _FLUSHED)):
        assert known.render_restore_input(saved, at_s * GRACE_S) is None
        assert not known.are_rules_missing


def test_the_overlays_own_rules_are_not_restored() -> None:
    known, tables, plan = EngineRules(), FakeTables(DOCKER_20), plan_of(2)
    tables.restore(iptables_rules.render_restore_input(tables.saved, plan, "eth0") or "")
    known.render_restore_input(tables.saved, 0.0)
    known.render_restore_input(_FLUSHED, 1.0)
    text = known.render_restore_input(_FLUSHED, 1.0 + GRACE_S)
    assert text is not None
    assert iptables_rules.CHAIN not in text


@pytest.mark.parametrize("emptied", ["-A ", "-A FORWARD "], ids=["all chains", "FORWARD"])
def test_flushed_chains_are_restored_and_later_changes_are_kept(emptied: str) -> None:
    left = [line for line in DOCKER_20.splitlines() if not line.startswith((emptied, "-A DOCKER-USER"))]
    own = "-A DOCKER-USER ! -s 192.0.2.9/32 -j DROP"
    left.insert(left.index("COMMIT"), own)
    known, tables = EngineRules(), FakeTables("\n".join(left).replace(":FORWARD DROP", ":FORWARD ACCEPT"))
    known.render_restore_input(DOCKER_20, 0.0)
    assert (known.render_restore_input(tables.saved, 1.0), known.are_rules_missing) == (None, True)
    tables.restore(known.render_restore_input(tables.saved, 1.0 + GRACE_S) or "")
    assert (known.render_restore_input(tables.saved, 9.0), known.are_rules_missing) == (None, False)
    for chain in ("FORWARD", "PREROUTING", "POSTROUTING", "DOCKER", "DOCKER-ISOLATION-STAGE-1"):
        assert _list_chain_rules(tables, chain) == _list_chain_rules(FakeTables(DOCKER_20), chain), chain
    assert (_list_chain_rules(tables, "DOCKER-USER"), ":FORWARD DROP" in tables.saved) == ([own], False)


def test_a_restored_user_chain_restricts_as_before_and_admits_nobody() -> None:
    drop, accept = "-A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -j DROP", "-A DOCKER-USER -s 198.51.100.{}/32 -j {}"
    known, tables = EngineRules(), FakeTables(_FLUSHED)
    rules = [accept.format(1, "ACCEPT"), drop, accept.format(2, "ACCEPT")]
    known.render_restore_input(DOCKER_20.replace(drop, "\n".join(rules)), 0.0)
    known.render_restore_input(_FLUSHED, 1.0)
    tables.restore(known.render_restore_input(_FLUSHED, 1.0 + GRACE_S) or "")
    assert _list_chain_rules(tables, "DOCKER-USER") == [accept.format(1, "RETURN"), drop, "-A DOCKER-USER -j RETURN"]


@pytest.mark.parametrize("emptied", ["-A ", "-A DOCKER-USER"], ids=["flushed", "engine restarted"])
def test_admitting_a_machine_after_a_flush_does_not_discard_the_restrictions(emptied: str) -> None:
    drop, accept = "-A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -j DROP", "-A DOCKER-USER -s 198.51.100.1/32 -j ACCEPT"
    left = [line for line in DOCKER_20.splitlines() if not line.startswith(emptied)]
    left.insert(left.index("COMMIT"), accept)
    known, tables = EngineRules(), FakeTables("\n".join(left))
    known.render_restore_input(DOCKER_20.replace(drop, f"{accept}\n{drop}"), 0.0)
    known.render_restore_input(_FLUSHED, 1.0)
    known.render_restore_input(tables.saved, 2.0)
    tables.restore(known.render_restore_input(tables.saved, 2.0 + GRACE_S) or "")
    assert _list_chain_rules(tables, "DOCKER-USER") == [accept, drop, "-A DOCKER-USER -j RETURN"]


@pytest.mark.parametrize("emptied", ["-A ", "-A DOCKER-USER"], ids=["flushed", "engine restarted"])
@pytest.mark.parametrize(
    ("added", "called", "is_new_version"),
    [
        ("-p tcp -j guard", [], False),
        ("-p tcp -j LOG", [], False),
        ("-p tcp -j guard", ["-s 198.51.100.1/32 -j REJECT --reject-with icmp-port-unreachable"], False),
        ("-m set --match-set banned src -j DROP", [], False),
        ("-s 198.51.100.1/32 -j DROP", [], False),
        ("! -s 198.51.100.1/32 -j DROP", [], True),
        ("-m set ! --match-set office src -j DROP", [], True),
        ("-p tcp -j guard", ["-s 198.51.100.1/32 -j RETURN", "-j DROP"], True),
    ],
)
def test_bans_after_a_flush_add_to_the_restrictions_and_other_rules_replace_them(
    emptied, added, called, is_new_version
):
    drop, added = "-A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -j DROP", f"-A DOCKER-USER {added}"
    guard = [f"-A guard {rule}" for rule in (*called, "-j RETURN")]
    left = [line for line in DOCKER_20.splitlines() if not line.startswith(emptied)]
    left[left.index("COMMIT") : left.index("COMMIT")] = [":guard - [0:0]", added, *guard]
    known, tables = EngineRules(), FakeTables("\n".join(left))
    known.render_restore_input(DOCKER_20, 0.0)
    known.render_restore_input(_FLUSHED, 1.0)
    known.render_restore_input(tables.saved, 2.0)
    tables.restore(known.render_restore_input(tables.saved, 2.0 + GRACE_S) or "")
    expected = [added] if is_new_version else [added, drop, "-A DOCKER-USER -j RETURN"]
    assert (_list_chain_rules(tables, "DOCKER-USER"), _list_chain_rules(tables, "guard")) == (expected, guard)
    assert known.render_restore_input(tables.saved, 10.0) is None


def _restore_with_own_chains(user_rules: list[str], left: str = _FLUSHED) -> FakeTables:
    added = [
        *(f":{name} - [0:0]" for name in ("office", "refuse", "unrelated")),
        "-A office -s 198.51.100.1/32 -j ACCEPT",
        "-A office -g refuse",
        "-A refuse -j REJECT --reject-with icmp-port-unreachable",
        "-A unrelated -o docker0 -j DOCKER-USER",
        *user_rules,
    ]
    known, tables = EngineRules(), FakeTables(left)
    known.render_restore_input(
        DOCKER_20.replace("-A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -j DROP", "\n".join(added)), 0.0
    )
    known.render_restore_input(left, 1.0)
    tables.restore(known.render_restore_input(left, 1.0 + GRACE_S) or "")
    return tables


@pytest.mark.parametrize(("later", "verdict"), [([], "RETURN"), (["-A DOCKER-USER -i eth0 -j DROP"], "ACCEPT")])
def test_the_chains_that_the_user_chain_calls_are_restored_with_it(later: list[str], verdict: str) -> None:
    tables = _restore_with_own_chains(["-A DOCKER-USER -i eth0 -j office", *later])
    assert _list_chain_rules(tables, "office") == [f"-A office -s 198.51.100.1/32 -j {verdict}", "-A office -g refuse"]
    assert (len(_list_chain_rules(tables, "refuse")), ":refuse -" in tables.saved, "unrelated" in tables.saved) == (
        1,
        True,
        False,
    )


def test_a_called_chain_refilled_by_the_administrator_is_kept() -> None:
    left = "*filter\n:office - [0:0]\n-A office -j DROP\nCOMMIT\n"
    tables = _restore_with_own_chains(["-A DOCKER-USER -i eth0 -j office"], left)
    assert (_list_chain_rules(tables, "office"), "refuse" in tables.saved) == (["-A office -j DROP"], False)


def test_restored_rules_do_not_reopen_unpublished_ports() -> None:
    known, tables = EngineRules(), FakeTables(_OTHER_FIREWALL)
    known.render_restore_input(DOCKER_20, 0.0)
    tables.restore(iptables_rules.render_restore_input(tables.saved, plan_of(2), "eth0") or "")
    known.render_restore_input(tables.saved, 1.0)
    tables.restore(known.render_restore_input(tables.saved, 1.0 + GRACE_S) or "")
    assert [rule.split()[-1] for rule in _list_chain_rules(tables, "FORWARD")[:2]] == [
        iptables_rules.ROUTED,
        "DOCKER-USER",
    ]


@pytest.mark.parametrize("cause", ["a flush that was seen", "a flush that was missed", "the administrator"])
def test_a_restriction_is_restored_after_an_engine_restart_unless_it_was_deleted(cause: str) -> None:
    drop = "-A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -j DROP"
    known, before = EngineRules(), FakeTables(DOCKER_20)
    before.restore(iptables_rules.render_restore_input(before.saved, plan_of(2), "eth0") or "")
    known.render_restore_input(before.saved, 0.0)
    if cause == "a flush that was seen":
        known.render_restore_input(_FLUSHED, 0.5)
    left = (DOCKER_20 if cause == "a flush that was missed" else before.saved).replace(f"{drop}\n", "")
    tables = FakeTables(left.replace("--dport 8080", "--dport 9090"))
    known.render_restore_input(tables.saved, 1.0)
    tables.restore(known.render_restore_input(tables.saved, 1.0 + GRACE_S) or "")
    assert (drop in tables.saved, "--dport 8080" in tables.saved) == (cause != "the administrator", False)
    assert (known.render_restore_input(tables.saved, 9.0), known.are_rules_missing) == (None, False)
