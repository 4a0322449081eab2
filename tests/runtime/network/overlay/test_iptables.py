"""Tests that connections are marked only while the restrictions of DOCKER-USER are in force."""

import pytest
import trio

from runtime.network.client_admission import is_client_admitted
from runtime.network.overlay.engine_iptables_restore import GRACE_S
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.iptables import IptablesMaintainer
from runtime.network.overlay.iptables_rules import PASSED
from runtime.network.port_restrictions import PortRestrictions
from tests.runtime.network.overlay.fakes import FakeTables, plan_of
from tests.runtime.network.overlay.test_driver import Machine, MemoryRuleStore
from tests.runtime.network.overlay.test_engine_iptables_restore import DOCKER_20

pytestmark = pytest.mark.usefixtures("autojump_clock")
_DROP = "-A DOCKER-USER ! -s 192.0.2.0/24 -i eth0 -j DROP"


async def _start(machine: Machine, store: MemoryRuleStore | None = None) -> IptablesMaintainer:
    machine.restrictions = PortRestrictions()
    maintainer = IptablesMaintainer(machine, store or MemoryRuleStore(), machine.restrictions)
    await maintainer.load()
    return maintainer


def _make_machine(saved: str = DOCKER_20) -> Machine:
    machine = Machine()
    machine.tables = FakeTables(saved)
    return machine


async def test_a_node_without_restrictions_marks_nothing_and_serves_everybody() -> None:
    machine = _make_machine(DOCKER_20.replace(_DROP, "-A DOCKER-USER -s 192.0.2.7/32 -j ACCEPT"))
    await (await _start(machine)).ensure_rules(plan_of(2), "eth0")
    assert PASSED not in machine.tables.saved
    assert await is_client_admitted(machine.restrictions, "tcp", ("198.51.100.1", 1), ("10.0.0.2", 80))


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_the_marking_returns_only_with_the_restrictions(is_restarted: bool) -> None:
    machine, store = _make_machine(), MemoryRuleStore()
    maintainer = await _start(machine, store)
    await maintainer.ensure_rules(plan_of(2), "eth0")
    settled = machine.tables.saved
    assert (await maintainer.ensure_rules(plan_of(2), "eth0"), machine.tables.saved) == ([], settled)
    machine.tables = FakeTables("")
    maintainer = await _start(machine, store) if is_restarted else maintainer
    await maintainer.ensure_rules(plan_of(2), "eth0")
    assert (machine.restrictions.versions, PASSED in machine.tables.saved) == ({4}, False)
    await trio.sleep(GRACE_S)
    assert await maintainer.ensure_rules(plan_of(2), "eth0") == []
    assert (_DROP in machine.tables.saved, machine.tables.saved.count(f"NEW -j {PASSED}")) == (True, 2)


async def test_the_marking_outlasts_a_deleted_restriction_while_nftables_requires_it() -> None:
    machine = _make_machine()
    maintainer = await _start(machine)
    await maintainer.ensure_rules(plan_of(2), "eth0")
    machine.tables.tables["filter"].remove(_DROP)
    await maintainer.ensure_rules(plan_of(2), "eth0")
    assert (machine.restrictions.versions, PASSED in machine.tables.saved) == (set(), True)
    machine.restrictions.enforced = frozenset()
    await maintainer.ensure_rules(plan_of(2), "eth0")
    assert PASSED not in machine.tables.saved


async def test_ipv6_is_restricted_from_the_start_although_the_overlay_has_none() -> None:
    machine = Machine()
    machine.tables6 = FakeTables(DOCKER_20.replace("192.0.2.0/24", "2001:db8::/64"))
    maintainer = await _start(machine)
    assert (machine.restrictions.versions, PASSED in machine.tables6.saved) == ({6}, True)
    assert await is_client_admitted(machine.restrictions, "tcp", ("::1", 1), ("2001:db8::1", 80))
    await maintainer.remove(ipv6=True)
    assert "HIVEMIND" not in machine.tables6.saved


async def test_a_kernel_without_marks_keeps_its_ports_open_and_reports_that(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = _make_machine()
    restore = machine.run_iptables_restore

    async def refuse_marks(text: str, *, ipv6: bool = False) -> None:
        if "CONNMARK" in text:
            raise OverlayError("missing kernel module?")
        await restore(text, ipv6=ipv6)

    monkeypatch.setattr(machine, "run_iptables_restore", refuse_marks)
    (problem,) = await (await _start(machine)).ensure_rules(plan_of(2), "eth0")
    assert ("cannot mark connections" in problem, machine.restrictions.versions) == (True, set())
