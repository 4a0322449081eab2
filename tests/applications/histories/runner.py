"""Joins drawn histories, and runs them on one cluster, between one opening and one closing sequence."""

import itertools
import os
import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime

import httpx2
import trio

from tests.applications.histories.clock import PACE, PacedClock
from tests.applications.histories.faults import SUPPORTED, RealFaults
from tests.applications.histories.project import RealProject, distribute_images
from tests.applications.histories.site import RealSite
from tests.applications.platforms import Hivemind
from tests.sim.cluster.histories.commands import COMMANDS
from tests.sim.cluster.histories.faults import FAULTS
from tests.sim.cluster.histories.generation import draw_history
from tests.sim.cluster.histories.notation import History, Step, parse_steps
from tests.sim.cluster.histories.project import MIGRATION_S, WRONG
from tests.sim.cluster.histories.record import Effect, Record
from tests.sim.cluster.histories.runner import Run
from tests.sim.cluster.histories.user import User

START = History(3, "copies", True, ())
_UNSUPPORTED = {*FAULTS, "reboot", "reboot-cancel"}.difference(SUPPORTED)
"""The lab's hosts have no command that reboots them."""
_UNSUPPORTED_STEPS = {("set", f"{prefix}{kind}") for prefix in ("", "no-") for kind in ("database", "postgres")}
_UNSUPPORTED_STEPS |= {("set", kind, WRONG) for kind in ("stack-variable", "stack-secret")}
"""The hosts do not reach the image of an added database, and the real program accepts every value."""
_FINAL = {"leave", "node-rm", "volume-rm", "backup-disable"}
"""These commands cannot be undone, and many others would be refused after them."""


def draw_histories(first_seed: int) -> Iterator[History]:
    """Yield the histories that the lab can run. Few have a power cut, so every other one is chosen for that."""
    drawn = (draw_history(seed, nodes=3) for seed in itertools.count(first_seed))
    plain = (each for each in drawn if not (each.is_git or each.start or each.source))
    possible = (each for each in plain if not (_list_names(each) & _UNSUPPORTED or {*each.steps} & _UNSUPPORTED_STEPS))
    while True:
        yield next(each for each in possible if "power-off" in _list_names(each))
        yield next(possible)


def join_histories(histories: Iterator[History], until_s: float) -> Iterator[Step]:
    """Yield the steps of at least one history, and of further ones until `time.monotonic` reaches `until_s`."""
    for history in histories:
        yield from (*history.steps, ("settle",))
        names = _list_names(history)
        effects = [COMMANDS[name].effect for name in names & COMMANDS.keys()]
        if time.monotonic() > until_s or names & _FINAL:
            return
        if any(Effect.CORDONS in each for each in effects):
            yield from parse_steps("activate 1; activate 2; activate 3")
        if any(Effect.STOPS in each for each in effects):
            yield from parse_steps("deploy prune; settle")


def run_steps(platform: Hivemind, record: Record, steps: Iterator[Step]) -> None:
    """Run until the first violation. Each step is added to the record's history when it begins."""
    distribute_images(platform)
    for name in ("target", "archives"):
        (platform.folder / name).mkdir()
    clock = PacedClock()

    def note_steps() -> Iterator[Step]:
        for step in steps:
            record.history = replace(record.history, steps=(*record.history.steps, step))
            yield step

    async def run() -> None:
        async with (
            platform.cluster.async_client(1, timeout_s=40) as api,
            httpx2.AsyncClient(trust_env=False) as visitor,
            trio.open_nursery() as nursery,
        ):
            record.note(f"it is {datetime.now().astimezone():%T %Z}, and a second of the history takes {PACE} s")
            user = _RealUser(platform, record, api, clock)
            site = RealSite(record, user, visitor)
            faults = RealFaults(platform, record, site.availability, nursery)
            await faults.watch_engines()
            nursery.start_soon(_note_load, record)
            await _RealRun(record, site).perform(user, faults, note_steps())
            nursery.cancel_scope.cancel()

    trio.run(run, clock=clock)


def _list_names(history: History) -> set[str]:
    return {step[0] for step in history.steps}


async def _note_load(record: Record) -> None:
    """A starved machine misses the checks' limits too, so the record must tell that apart from a fault."""
    while True:
        record.note(f"the load is {os.getloadavg()[0]:.0f} on {os.cpu_count()} cores")
        await trio.sleep(30)


class _RealUser(User):
    def __init__(self, platform: Hivemind, record: Record, client: httpx2.AsyncClient, clock: PacedClock) -> None:
        super().__init__(platform.cluster, record, client)
        migration_s = MIGRATION_S * record.history.has_migration
        self.project = RealProject(
            volume_kind=record.history.volume, migration_s=migration_s, registry=platform.registry
        )
        self._clock = clock

    def list_engine_objects(self, number: int) -> list[str]:
        engine = self.cluster.node(number).host.engine
        containers = [f"container {each['Names'][0]}" for each in engine.call("GET", "/containers/json?all=true")]
        return containers + [f"volume {each['Name']}" for each in engine.call("GET", "/volumes")["Volumes"]]

    def read_time(self, text: str) -> float:
        return (datetime.fromisoformat(text).timestamp() - self._clock.began_at) / PACE


class _RealRun(Run):
    _faults: RealFaults

    async def _end_faults(self) -> None:
        await self._faults.repair()
        await super()._end_faults()

    async def _check_losses(self) -> None:
        """A managed database loses no acknowledged commit in a failover."""
        while not self._site.ledger.losses:  # noqa: ASYNC110
            await trio.sleep(1)
        loss = self._site.ledger.losses[0]
        self._record.fail("data-stays", f"a fault has lost the rows {loss.rows}")
