"""Keep the overlay network's iptables rules in place, and restore the container engine's rules if they are lost."""

from __future__ import annotations

from collections.abc import Container

import structlog
import trio

from runtime.network.overlay import engine_iptables_restore, iptables_rules
from runtime.network.overlay.engine_iptables_restore import EngineRules
from runtime.network.overlay.engine_rule_store import RuleStore
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.kernel import Kernel
from runtime.network.overlay.plan import OverlayPlan
from runtime.supervision.problems import record_problem

log = structlog.get_logger()


class IptablesMaintainer:
    def __init__(self, kernel: Kernel, rule_store: RuleStore) -> None:
        self._kernel = kernel
        self._rule_store = rule_store
        self._engine_rules: dict[bool, EngineRules] = {}

    async def load(self) -> None:
        """Load the engine's rules that an earlier run of the daemon stored. Call this before `ensure_rules`."""
        stored = await self._rule_store.load()
        self._engine_rules = {ipv6: EngineRules(stored.get(ipv6)) for ipv6 in (False, True)}

    async def ensure_rules(self, wanted: OverlayPlan, underlay: str, open_versions: Container[int]) -> list[str]:
        """Add missing rules of the overlay, and restore lost rules of the engine. Returns the problems.

        `underlay` is the link to the other nodes. In the IP versions `open_versions`, routed connections are not
        dropped.
        """
        problems = []
        before = {ipv6: rules.known for ipv6, rules in self._engine_rules.items()}
        for ipv6 in (False, True) if wanted.subnet6 else (False,):
            try:
                saved = await self._restore_engine_rules(await self._kernel.dump_iptables(ipv6=ipv6), ipv6)
                plan, version = (iptables_rules.convert_plan_to_ipv6(wanted), 6) if ipv6 else (wanted, 4)
                text = iptables_rules.render_restore_input(saved, plan, underlay, is_open=version in open_versions)
                if text is not None:
                    log.info("overlay_rules", chain=iptables_rules.CHAIN, ipv6=ipv6)
                    await self._kernel.run_iptables_restore(text, ipv6=ipv6)
            except OverlayError as error:
                problems.append(str(error))
            if self._engine_rules[ipv6].are_rules_missing:
                problems.append(engine_iptables_restore.RULES_LOST_MESSAGE)
        if (known := {ipv6: rules.known for ipv6, rules in self._engine_rules.items()}) != before:
            await self._rule_store.save(known)
        return problems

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
            text = iptables_rules.render_removal_input(await self._kernel.dump_iptables(ipv6=family))
            if text is not None:
                await self._kernel.run_iptables_restore(text, ipv6=family)
