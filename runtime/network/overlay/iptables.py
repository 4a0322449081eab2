"""Keep the overlay network's iptables rules in place, and restore the container engine's rules if they are lost."""

from collections.abc import Container

import structlog
import trio

from runtime.network.overlay import engine_iptables_restore, iptables_rules, marking_rules
from runtime.network.overlay.engine_iptables_restore import EngineRules
from runtime.network.overlay.engine_rule_store import RuleStore
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.kernel import Kernel
from runtime.network.overlay.plan import OverlayPlan
from runtime.network.port_restrictions import PortRestrictions
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

_NO_MARKS = "DOCKER-USER does not restrict ports that the daemon forwards, because iptables cannot mark connections"


class IptablesMaintainer:
    def __init__(self, kernel: Kernel, rule_store: RuleStore, restrictions: PortRestrictions) -> None:
        self._kernel = kernel
        self._rule_store = rule_store
        self._restrictions = restrictions
        self._engine_rules: dict[bool, EngineRules] = {}
        self._is_restricted: dict[bool, bool] = {}
        self._has_marked = {False: False, True: False}

    async def load(self) -> None:
        """Load the engine's rules that an earlier run of the daemon stored, and report the ports' restrictions.

        Call this before `ensure_rules`, which meets the same problems again and returns them.
        """
        stored = await self._rule_store.load()
        self._engine_rules = {ipv6: EngineRules(stored.get(ipv6)) for ipv6 in (False, True)}
        self._is_restricted = {ipv6: rules.has_restrictions("") for ipv6, rules in self._engine_rules.items()}
        await self.ensure_rules(None)

    async def ensure_rules(
        self, wanted: OverlayPlan | None, underlay: str = "", open_versions: Container[int] = ()
    ) -> list[str]:
        """Add missing rules of the overlay, and restore lost rules of the engine. Returns the problems.

        `underlay` is the link to the other nodes. In the IP versions `open_versions`, routed connections are not
        dropped. In a version that the plan lacks, only the restrictions of published ports are maintained.
        """
        problems = []
        before = {ipv6: rules.known for ipv6, rules in self._engine_rules.items()}
        plan6 = iptables_rules.convert_plan_to_ipv6(wanted) if wanted is not None and wanted.subnet6 else None
        for ipv6, plan in ((False, wanted), (True, plan6)):
            try:
                await self._ensure_version(ipv6, plan, underlay, is_open=(6 if ipv6 else 4) in open_versions)
            except OverlayError as error:
                # A machine that needs no rules of this version may have no program for them.
                if plan is not None or self._is_restricted[ipv6] or str(error).startswith(_NO_MARKS):
                    problems.append(str(error))
            if self._engine_rules[ipv6].are_rules_missing:
                problems.append(engine_iptables_restore.RULES_LOST_MESSAGE)
        self._restrictions.set_versions(frozenset(6 if ipv6 else 4 for ipv6, it in self._is_restricted.items() if it))
        if (known := {ipv6: rules.known for ipv6, rules in self._engine_rules.items()}) != before:
            await self._rule_store.save(known)
        return problems

    async def _ensure_version(self, ipv6: bool, plan: OverlayPlan | None, underlay: str, *, is_open: bool) -> None:
        engine, saved = self._engine_rules[ipv6], await self._kernel.dump_iptables(ipv6=ipv6)
        if plan is not None or engine.are_rules_missing or engine.has_restrictions(saved):
            saved = await self._restore_engine_rules(saved, ipv6)
        self._is_restricted[ipv6] = engine.has_restrictions(saved)
        if plan and (text := iptables_rules.render_restore_input(saved, plan, underlay, is_open=is_open)):
            log.info("overlay_rules", chain=iptables_rules.CHAIN, ipv6=ipv6)
            await self._kernel.run_iptables_restore(text, ipv6=ipv6)
            if not self._is_restricted[ipv6]:
                return
            saved = await self._restore_engine_rules(await self._kernel.dump_iptables(ipv6=ipv6), ipv6)
        await self._ensure_marking(saved, ipv6)

    async def _ensure_marking(self, saved: str, ipv6: bool) -> None:
        """Keep the marking rules for as long as the restrictions are in force, or nftables still requires the mark."""
        if self._is_restricted[ipv6] and not self._engine_rules[ipv6].is_filter_lost:
            if (text := marking_rules.render_restore_input(saved)) is not None:
                await self._check_mark_support(ipv6)
                await self._kernel.run_iptables_restore(text, ipv6=ipv6)
        elif self._is_restricted[ipv6] or (6 if ipv6 else 4) not in self._restrictions.enforced:
            await self._remove_marking(saved, ipv6)

    async def _check_mark_support(self, ipv6: bool) -> None:
        """Raise OverlayError and stop requiring the mark if the kernel has none, which would close all ports."""
        if self._has_marked[ipv6]:
            return
        try:
            await self._kernel.run_iptables_restore(marking_rules.SUPPORT_CHECK, ipv6=ipv6)
        except OverlayError as error:
            self._is_restricted[ipv6] = False
            raise OverlayError(f"{_NO_MARKS}: {error}") from error
        self._has_marked[ipv6] = True

    async def _remove_marking(self, saved: str, ipv6: bool) -> None:
        if (text := marking_rules.render_removal_input(saved)) is not None:
            await self._kernel.run_iptables_restore(text, ipv6=ipv6)

    async def _restore_engine_rules(self, saved: str, ipv6: bool) -> str:
        """Restore the engine's lost rules if possible, and return the resulting output of iptables-save."""
        known = self._engine_rules[ipv6]
        text = known.render_restore_input(saved, trio.current_time())
        if text is None:
            return saved
        try:
            await self._kernel.run_iptables_restore(text, ipv6=ipv6)
        except OverlayError as error:
            log.warning("engine_rules_not_put_back", ipv6=ipv6, reason=str(error))
            record_problem("engine_rules_not_put_back", str(error))
            return saved
        log.warning("engine_rules_put_back", ipv6=ipv6)
        saved = await self._kernel.dump_iptables(ipv6=ipv6)
        known.render_restore_input(saved, trio.current_time())
        return saved

    async def remove(self, *, ipv6: bool) -> None:
        """Remove the overlay's iptables rules and, with `ipv6`, its ip6tables rules. Raises OverlayError."""
        for family in (False, True) if ipv6 else (False,):
            await self._remove_marking(await self._kernel.dump_iptables(ipv6=family), family)
            text = iptables_rules.render_removal_input(await self._kernel.dump_iptables(ipv6=family))
            if text is not None:
                await self._kernel.run_iptables_restore(text, ipv6=family)
