"""Applies gossiped claims (alive, suspect, dead, left) to the member table (SWIM §4.2).

A claim about another member is accepted and gossiped onward if it overrides the known claim, by the precedence defined
in `member.py`. A false claim about this member is refuted by announcing a higher incarnation number, which only this
member may do.
"""

import msgspec

from membership.awareness import Awareness
from membership.codec import encode_message
from membership.config import SwimConfig
from membership.counters import Counters
from membership.dissemination import BroadcastQueue
from membership.effects import Effect, MemberChanged, MemberConflict, MemberReaped, ReserveIncarnations, StartTimer
from membership.member import Address, Member, MemberState, MemberTable, overrides
from membership.messages import Alive, Dead, Left, News, Suspect
from membership.suspicion import Suspicion
from membership.timers import SuspicionTimeout

INCARNATION_BLOCK = 100
"""Number of incarnations reserved on disk at a time.

The next block is reserved while half of the current one remains, so that a refutation never waits for the disk.
"""


class View:
    """Applies state transitions to the member table. All `now_s` parameters are monotonic time."""

    def __init__(
        self,
        config: SwimConfig,
        own: Alive,
        table: MemberTable,
        news: BroadcastQueue,
        awareness: Awareness,
        counters: Counters,
        effects: list[Effect],
    ) -> None:
        self._config = config
        self._own_name = own.name
        self._table = table
        self._news = news
        self._awareness = awareness
        self._counters = counters
        self._effects = effects
        self._suspicions: dict[str, Suspicion] = {}
        self._reserved = 0
        self.leaving = False

    @property
    def own(self) -> Member:
        """This member's own entry."""
        return self._table.members[self._own_name]

    def enter(self, own: Alive, now_s: float) -> None:
        """Add this member to its own table. Call this first."""
        self._reserve_incarnations(own.incarnation)
        self._accept_alive_claim(own, now_s)

    def hear(self, claim: News, now_s: float) -> None:
        """Apply one claim if it overrides what is known."""
        match claim:
            case Alive():
                self._apply_alive_claim(claim, now_s)
            case Suspect():
                self._apply_suspect_claim(claim, now_s)
            case Dead():
                self._apply_dead_or_left_claim(claim, MemberState.DEAD, now_s)
            case Left():
                self._apply_dead_or_left_claim(claim, MemberState.LEFT, now_s)

    def set_meta(self, meta: bytes, now_s: float) -> None:
        """Announce new metadata under the next incarnation."""
        self._announce_alive(self.own.incarnation + 1, meta, now_s)

    def leave(self, now_s: float) -> None:
        """Declare that this member has left. It refutes no claims after that."""
        if not self.leaving:
            self.leaving = True
            claim = Left(self._own_name, self.own.incarnation)
            self._set_member_state(self.own, claim.incarnation, MemberState.LEFT, now_s)
            self._queue_for_gossip(claim)

    def suspicion_over(self, timer: SuspicionTimeout, now_s: float) -> None:
        """Declare a suspect dead. Ignores the timer if the suspicion was refuted, or if its deadline has moved."""
        suspicion = self._suspicions.get(timer.name)
        if suspicion and (suspicion.incarnation, suspicion.generation) == (timer.incarnation, timer.generation):
            self.hear(Dead(timer.name, timer.incarnation, self._own_name), now_s)

    def reap(self, now_s: float) -> None:
        """Forget the members that have been dead or left for `reap_after_s`."""
        for member in self._table.reap(before_s=now_s - self._config.reap_after_s):
            self._effects.append(MemberReaped(member.name))

    def report_conflict(self, name: str, claimed: Address) -> None:
        """Report that two members use one name."""
        self._counters.conflicts += 1
        self._effects.append(MemberConflict(name, self._table.members[name].endpoint, claimed))

    def _apply_alive_claim(self, claim: Alive, now_s: float) -> None:
        if claim.name == self._own_name:
            self._apply_own_alive_claim(claim, now_s)
            return
        known = self._table.get(claim.name)
        if known is None:
            if self._table.above_floor(claim.name, claim.incarnation):
                self._accept_alive_claim(claim, now_s)
            return
        moved = claim.endpoint != known.endpoint
        if moved and known.is_live:
            # A claim with an older incarnation predates the address change, so it is not a name conflict.
            if claim.incarnation >= known.incarnation:
                self.report_conflict(claim.name, claim.endpoint)
        elif overrides(claim.incarnation, MemberState.ALIVE, known):
            self._accept_alive_claim(claim, now_s)
        elif not moved and claim.incarnation > known.meta_incarnation:
            # The suspicion or death of this incarnation arrived before its meta.
            self._store_and_report_member(
                msgspec.structs.replace(known, meta=claim.meta, meta_incarnation=claim.incarnation), known.state
            )

    def _apply_own_alive_claim(self, claim: Alive, now_s: float) -> None:
        own = self.own
        if claim.endpoint != own.endpoint:
            if claim.incarnation >= own.incarnation:
                self.report_conflict(claim.name, claim.endpoint)
        elif claim.incarnation > own.incarnation or (claim.incarnation == own.incarnation and claim.meta != own.meta):
            # The claim dates from before this member lost its stored incarnation, so announce a higher one.
            self._refute(claim.incarnation, now_s)

    def _apply_suspect_claim(self, claim: Suspect, now_s: float) -> None:
        if claim.name == self._own_name:
            self._refute_current_accusation(claim.incarnation, now_s)
            return
        known = self._table.get(claim.name)
        if known is None:
            return
        if known.state is MemberState.SUSPECT and claim.incarnation == known.incarnation:
            suspicion = self._suspicions[claim.name]
            if suspicion.confirm(claim.accuser):
                self._start_suspicion_timer(claim.name, suspicion, now_s)
                self._queue_for_gossip(claim)
        elif overrides(claim.incarnation, MemberState.SUSPECT, known):
            self._start_suspicion(claim, known, now_s)

    def _start_suspicion(self, claim: Suspect, known: Member, now_s: float) -> None:
        """Start a suspicion. It replaces one of an older incarnation, whose timer is then ignored."""
        self._counters.suspicions += 1
        self._set_member_state(known, claim.incarnation, MemberState.SUSPECT, now_s)
        suspicion = Suspicion(
            self._config,
            incarnation=claim.incarnation,
            accuser=claim.accuser,
            live_members=self._table.live_count(),
            started_s=now_s,
        )
        self._suspicions[claim.name] = suspicion
        self._start_suspicion_timer(claim.name, suspicion, now_s)
        self._queue_for_gossip(claim)

    def _apply_dead_or_left_claim(self, claim: Dead | Left, state: MemberState, now_s: float) -> None:
        if claim.name == self._own_name:
            self._refute_current_accusation(claim.incarnation, now_s)
            return
        known = self._table.get(claim.name)
        if known is None:
            self._table.raise_floor(claim.name, claim.incarnation)
        elif overrides(claim.incarnation, state, known):
            self._set_member_state(known, claim.incarnation, state, now_s)
            self._queue_for_gossip(claim)

    def _refute_current_accusation(self, incarnation: int, now_s: float) -> None:
        if not self.leaving and incarnation >= self.own.incarnation:
            self._awareness.adjust(+1)
            self._refute(incarnation, now_s)

    def _refute(self, incarnation: int, now_s: float) -> None:
        if not self.leaving:
            self._counters.refutations += 1
            self._announce_alive(max(incarnation, self.own.incarnation) + 1, self.own.meta, now_s)

    def _announce_alive(self, incarnation: int, meta: bytes, now_s: float) -> None:
        own = self.own
        self._reserve_incarnations(incarnation)
        self._accept_alive_claim(Alive(own.name, own.address, own.port, incarnation, meta), now_s)

    def _reserve_incarnations(self, incarnation: int) -> None:
        if incarnation + INCARNATION_BLOCK // 2 > self._reserved:
            self._reserved = incarnation + INCARNATION_BLOCK
            self._effects.append(ReserveIncarnations(self._reserved))

    def _accept_alive_claim(self, claim: Alive, now_s: float) -> None:
        known = self._table.get(claim.name)
        was_alive = known is not None and known.state is MemberState.ALIVE
        member = Member(
            claim.name,
            claim.host,
            claim.port,
            claim.incarnation,
            MemberState.ALIVE,
            claim.meta,
            claim.incarnation,
            known.state_since_s if known is not None and was_alive else now_s,
        )
        if self._suspicions.pop(claim.name, None) is not None:
            self._counters.suspicions_refuted += 1
        self._store_and_report_member(member, None if known is None else known.state)
        self._queue_for_gossip(claim)

    def _set_member_state(self, known: Member, incarnation: int, state: MemberState, now_s: float) -> None:
        self._suspicions.pop(known.name, None)
        self._store_and_report_member(
            msgspec.structs.replace(known, incarnation=incarnation, state=state, state_since_s=now_s), known.state
        )

    def _store_and_report_member(self, member: Member, previous: MemberState | None) -> None:
        self._table.put(member)
        self._effects.append(MemberChanged(member, previous))

    def _queue_for_gossip(self, claim: News) -> None:
        self._news.put(claim.name, encode_message(claim))

    def _start_suspicion_timer(self, name: str, suspicion: Suspicion, now_s: float) -> None:
        timer = SuspicionTimeout(name, suspicion.incarnation, suspicion.generation)
        self._effects.append(StartTimer(timer, max(0.0, suspicion.deadline_s - now_s)))
