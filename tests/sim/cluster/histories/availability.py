"""A serving stack keeps serving, or returns in bounded time wherever the manual promises that."""

import itertools

import trio

from tests.sim.cluster.histories.record import Container, Effect, Operation, Record
from tests.sim.cluster.histories.saved import may_fail_to_start
from tests.sim.cluster.histories.versions import list_possible_versions, list_targets, may_be_mixed

RECOVERY_S = 45.0
"""Covers a deploy's progress deadline with its rollback, or the detection of a lost node with a failover."""
_COMMAND_DELAY_S = 10.0
_FIRST_CHECK_S = 1.0
_ROLLED_BACK = ("rolling_back", "rolled_back")
_INTERRUPTS_WEB = Effect.STOPS | Effect.RESTORES | Effect.LOSES_NODE


class Availability:
    """Follows the outages that the client sees."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self._outages: list[tuple[float, float]] = []
        self._down_since_s: float | None = 0.0
        self._looked_s = self._unexcused_s = 0.0

    @property
    def is_serving(self) -> bool:
        return self._down_since_s is None

    @property
    def is_recovery_due(self) -> bool:
        return self._down_since_s is not None and not self._is_outage_expected(self._down_since_s)

    def was_down(self, at_s: float) -> bool:
        """Return whether the site was down for more than a restart of its database."""
        current = [] if self._down_since_s is None else [(self._down_since_s, trio.current_time())]
        lasting = [each for each in (*self._outages, *current) if each[1] - each[0] > _COMMAND_DELAY_S]
        return any(began_s <= at_s <= ended_s for began_s, ended_s in lasting)

    def observe(self, *, is_serving: bool) -> None:
        now_s = trio.current_time()
        passed_s, self._looked_s = now_s - self._looked_s, now_s
        if is_serving:
            if self._down_since_s is not None:
                self._record.note("the site serves")
                self._outages.append((self._down_since_s, now_s))
            self._down_since_s, self._unexcused_s = None, 0.0
        elif self._down_since_s is None:
            self._record.note("the site is down")
            self._down_since_s = now_s
        elif not self._is_outage_expected(self._down_since_s):
            self._unexcused_s += passed_s
            if self._unexcused_s > RECOVERY_S:
                running = ", ".join(map(str, self._record.list_running())) or "nothing"
                message = f"the site has been down for {now_s - self._down_since_s:.0f} s; running: {running}"
                self._record.fail("site-recovers", message)

    def check_stop(self, web: Container) -> None:
        """Check a replica of `web` that served until the cluster stopped it."""
        record, since_s = self._record, trio.current_time() - _COMMAND_DELAY_S
        if any(each.is_serving for each in record.list_running("web")):
            return
        if not self.is_serving and trio.current_time() < web.started_s + _FIRST_CHECK_S:
            # It has never been healthy, so the stack has not served with it.
            return
        is_immediate = any(not each.is_atomic for each in record.list_operations(Effect.DEPLOYS, since_s))
        if not (is_immediate or record.list_operations(_INTERRUPTS_WEB, since_s) or self._returns_to_stop(since_s)):
            record.fail("no-gap", f"{web} is stopped before another replica serves")

    def _is_outage_expected(self, since_s: float) -> bool:
        record = self._record
        if not (self._outages or self._is_first_start_due()):
            return True
        recent_s = since_s - _COMMAND_DELAY_S
        if record.list_operations(Effect.STOPS, recent_s) or self._returns_to_stop(recent_s):
            return True
        if any(each.allows_outage for each in record.operations if each.is_open):
            return True
        deploys = record.list_operations(Effect.DEPLOYS, recent_s)
        if any(not each.is_atomic and self._is_expected_to_fail(each) for each in deploys):
            return True
        restores = record.list_operations(Effect.RESTORES, recent_s)
        if any(self._restores_outage(each) for each in restores):
            return True
        # These start `web` only after the migration.
        is_starting = restores or record.list_operations(Effect.STARTS, recent_s)
        is_starting = is_starting or any(not each.is_atomic for each in deploys)
        if is_starting and record.list_running("migrate"):
            return True
        if record.list_running("migrate") and self._is_database_renamed():
            return True
        is_lost = record.list_operations(Effect.LOSES_NODE, recent_s)
        return bool(is_lost) and self._is_cordoned(recent_s)

    def _is_first_start_due(self) -> bool:
        """Return whether the newest deploy has everything that a stack needs which has never served."""
        record, now_s = self._record, trio.current_time()
        deploys, versions = record.list_operations(Effect.DEPLOYS), list_possible_versions(record, now_s)
        if not (deploys and versions) or record.list_running("migrate") or record.list_operations(Effect.CORDONS):
            return False
        if not record.containers and all(each.status == "unknown" for each in deploys):
            # No deploy may have reached the cluster.
            return False
        if any(each.name == "cancel" and each.status != "refused" for each in record.operations):
            return False
        times = [now_s]
        if deploys[-1].status in _ROLLED_BACK:
            # Its rollback also undoes the deploys that it has superseded, whose settings then wait for the next deploy.
            undone = itertools.takewhile(lambda each: each.status == "superseded", reversed(deploys[:-1]))
            times += (each.began_s for each in undone)
        return not any(self._may_fail(each, at_s) for each in versions for at_s in times)

    def _may_fail(self, version: int, at_s: float) -> bool:
        return not self._record.projects[version].can_succeed or may_fail_to_start(self._record, version, at_s)

    def _returns_to_stop(self, since_s: float) -> bool:
        """Return whether the deploy of a stopped stack has failed or was cancelled, which stops its services again."""
        record = self._record
        if not any(each.status in _ROLLED_BACK for each in record.list_operations(Effect.DEPLOYS, since_s)):
            return False
        changes = record.list_operations(Effect.STOPS | Effect.STARTS | Effect.DEPLOYS | Effect.RESTORES)
        done = [each.name for each in changes if each.status in ("done", "succeeded") and each.name != "set"]
        return done[-1:] == ["stop"]

    def _is_database_renamed(self) -> bool:
        """A renamed writer is stopped first, so the old `web` has no database until its update after the migration."""
        record = self._record
        wanted = {record.projects[web.version].db for web in record.list_running("web")}
        names = {db.service for db in record.list_running("db")}
        return bool(wanted and names) and wanted.isdisjoint(names)

    def _is_expected_to_fail(self, deploy: Operation) -> bool:
        is_known = deploy.version is not None or deploy.name == "rollback"
        return is_known and any(self._may_fail(each, deploy.began_s) for each in list_targets(self._record, deploy))

    def _restores_outage(self, restore: Operation) -> bool:
        """Return whether the user has asked for a state in which the stack did not work."""
        at_s = restore.data_at_s
        if restore.name == "undo":
            earlier = [each for each in self._record.list_operations(Effect.RESTORES) if each.began_s < restore.began_s]
            at_s = next((each.began_s for each in reversed(earlier) if each.is_applied), at_s)
        if at_s is None:
            return False
        was_stopped = self._record.list_operations(Effect.STOPS, at_s - _COMMAND_DELAY_S, at_s + _COMMAND_DELAY_S)
        return self.was_down(at_s) or bool(was_stopped) or may_be_mixed(self._record, min(at_s, restore.began_s))

    def _is_cordoned(self, since_s: float) -> bool:
        """Return whether a container that was lost since then may have no node that takes it."""
        record, now_s = self._record, trio.current_time()
        cordoned: set[int | None] = set()
        for each in record.operations:
            if each.name == "activate" and each.status == "done":
                cordoned.discard(each.node)
            elif each.effect & Effect.CORDONS and each.status != "refused":
                cordoned.add(each.node)
        lost = {each.node for each in record.list_operations(Effect.LOSES_NODE, now_s)}
        hit = {each.node for each in record.list_operations(Effect.LOSES_NODE, since_s)}
        home = next((each.node for each in reversed(record.containers) if each.role == "db"), 0)
        return len(cordoned | lost) >= record.history.nodes or (bool(cordoned) and home in (hit & cordoned) | lost)
