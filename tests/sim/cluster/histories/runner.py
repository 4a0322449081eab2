"""Runs one history on a new cluster: its first deploy and backup, its steps, and its closing sequence."""

import random
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from hivemind.node.components.wiring import NodeComponents
from hivemind.reboots import machine_rebooter
from runtime.backups.repository.repository import Repository
from tests.sim.cluster.histories.advice import Follower, find_missing_advice
from tests.sim.cluster.histories.commands import (
    CLONE,
    COMMANDS,
    DEPLOY_OPTIONS,
    FILE_ROLES,
    ROLES,
    SCHEDULE,
    note_build,
    run_command,
)
from tests.sim.cluster.histories.faults import FAULTS, begin_fault, heal_faults
from tests.sim.cluster.histories.files import NEIGHBOURS
from tests.sim.cluster.histories.left_rows import find_left_row
from tests.sim.cluster.histories.migrations import has_lost_database
from tests.sim.cluster.histories.neighbours import Neighbours, list_open_alerts
from tests.sim.cluster.histories.notation import History, Step, parse_steps
from tests.sim.cluster.histories.own_source import (
    find_own_version,
    find_stale_report,
    find_unreported_change,
    is_replacing,
    take_snapshot,
)
from tests.sim.cluster.histories.phases import PHASES
from tests.sim.cluster.histories.project import EDITS, SLOW_MIGRATION_S, STACK, WRONG
from tests.sim.cluster.histories.record import Effect, Operation, Record
from tests.sim.cluster.histories.saved import FLAVOR, KEY, list_possible_values
from tests.sim.cluster.histories.settled import Complaint, find_false_status, find_leftover
from tests.sim.cluster.histories.site import Site
from tests.sim.cluster.histories.user import User, log_in
from tests.sim.cluster.histories.versions import may_be_mixed
from tests.support.leaders import wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster, current_node
from tests.support.simulated.faults import Faults
from tests.support.simulated.git_runs import MemoryRepository, simulate_runs

_OPERATION_S = 2 * SLOW_MIGRATION_S + 90
"""Every operation ends within this time of the last command or fault."""
_LEAVE_S = 300
"""The manual: a node with unreplicated volumes leaves after 5 minutes."""
_CONVERGENCE_S = 70
_UNRECORDED_S = 100
"""The copy that an interrupted move has prepared is never deleted automatically. It is listed within this time."""
_RESPONSE_S = 1.0
"""The next step follows the response to a command, or else this time."""
_OPTIONS = ("--reboot-command", "true", "--label", f"hivemind.trusts={STACK}")
_FETCH_S = 3.0
_BUILD_S = (2.0, 5.0, 12.0)
_CACHED_BUILD_S = 0.5
_REBOOT_S = 5.0


@dataclass(frozen=True)
class Result:
    """`missed` has the phases that an `until` has waited for in vain. `trace` is the simulator's."""

    record: Record
    missed: list[str]
    trace: list[str]
    cpu_s: float


def check_steps(history: History) -> None:
    """Raises ValueError for a step that does not exist."""
    arguments = {"until": list(PHASES), "deploy": [*EDITS, *DEPLOY_OPTIONS], "settle": [], "heal": []}
    arguments |= {"own-source": [], "advice": []}
    arguments |= {name: [*ROLES, *FILE_ROLES, "1", "2", "3"] for name in FAULTS}
    for name, *words in history.steps:
        if name not in (names := [*arguments, *COMMANDS, "wait"]):
            raise ValueError(f"expected one of the steps {', '.join(sorted(set(names)))}, got {name!r}")
        if name in arguments and (wrong := [word for word in words if word not in arguments[name]]):
            raise ValueError(f"{name}: expected {', '.join(arguments[name]) or 'no argument'}, got {wrong[0]!r}")


def run_history(history: History, *, closes: bool = True) -> Result:
    """Run until the first violation. Without `closes`, the history ends once its steps have settled."""
    began_s, record = time.process_time(), Record(history)
    with tempfile.TemporaryDirectory(prefix="history-") as folder, pytest.MonkeyPatch.context() as patch:
        for name in ("target", "archives"):
            (Path(folder) / name).mkdir()
        settings = {"nodes": history.nodes, "seed": history.seed, "options": _OPTIONS}
        cluster = SimulatedCluster(data_dir=Path(folder) / "cluster", **settings)
        run = (_RunWithNeighbours if history.source else _SimulatedRun)(cluster, record, patch)
        with cluster:
            if history.nodes > 1:
                wait_all_voting(cluster)
            cluster.loop.run(run.run, closes)
            trace = list(cluster.trace)
    return Result(record, run.missed, trace, time.process_time() - began_s)


class Run:
    """The steps of a history, with the checks between them. The soak on real hosts uses this too."""

    _user: User
    _faults: Faults
    _nursery: trio.Nursery

    def __init__(self, record: Record, site: Site) -> None:
        self.missed: list[str] = []
        self._record = record
        self._site = site

    async def perform(self, user: User, faults: Faults, steps: Iterable[Step], *, closes: bool = True) -> None:
        self._user, self._faults = user, faults
        async with trio.open_nursery() as self._nursery:
            self._record.on_violation = self._nursery.cancel_scope.cancel
            self._nursery.start_soon(self._site.keep_writing)
            self._nursery.start_soon(self._check_losses)
            await self._open()
            for step in steps:
                await self._take(step)
            await self._heal()
            await self._settle()
            if closes:
                await self._close()
            self._nursery.cancel_scope.cancel()
        self._record.is_over = True

    async def _take(self, step: Step) -> None:
        match step:
            case ("wait", seconds):
                await trio.sleep(float(seconds))
            case ("until", phase):
                await self._await_phase(phase)
            case ("settle",):
                await self._settle()
            case ("own-source",):
                await self._settle()
                await self._redeploy_own_source()
            case ("advice",):
                await self._settle()
                await self._follow_advice()
            case ("heal",):
                await self._heal()
            case (name, *_) if name in FAULTS:
                await begin_fault(self._user, self._faults, Operation(step, FAULTS[name].effect, 0.0))
            case _:
                operation = self._send(step)
                await _wait(lambda: operation.status != "sent", _RESPONSE_S, 0.05)

    def _send(self, step: Step) -> Operation:
        operation = Operation(step, COMMANDS[step[0]].effect, trio.current_time())
        self._record.operations.append(operation)
        self._nursery.start_soon(self._run_command, operation)
        return operation

    async def _run_command(self, operation: Operation) -> None:
        """Only a person repeats a failed migration. This one follows that advice if a fault has hit a restore's."""
        await run_command(self._user, operation)
        is_advised = operation.effect & Effect.RESTORES and f"`hivemind stack start {STACK}`" in operation.message
        if is_advised and has_lost_database(self._record):
            self._send(("start",))

    async def _expect(self, invariant: str, text: str) -> None:
        """Run commands that must succeed, one after the other."""
        for step in parse_steps(text):
            operation = self._send(step)
            await self._await_operations()
            if operation.status not in ("succeeded", "done"):
                message = f"{operation} is {operation.status}: {operation.message}"
                self._record.fail(invariant, message)
                await trio.lowlevel.checkpoint()

    def _list_open(self) -> list[Operation]:
        return [each for each in self._record.operations if each.is_open and each.name not in FAULTS]

    async def _await_phase(self, phase: str) -> None:
        with trio.move_on_after(_OPERATION_S):
            while self._list_open():
                if await PHASES[phase](self._user):
                    self._record.note(f"the phase is {phase}")
                    return
                await trio.sleep(0.1)
        self.missed.append(phase)

    async def _await_operations(self) -> None:
        limit_s = _OPERATION_S + _LEAVE_S * any(each.name == "leave" for each in self._list_open())
        if not await _wait(lambda: not self._list_open(), limit_s):
            stuck = self._list_open()[0]
            self._record.fail("operation-ends", f"{stuck} is {stuck.status}: {stuck.message}")
            await trio.lowlevel.checkpoint()

    async def _heal(self) -> None:
        """Heal the faults, but only after the recovery that is promised while they last."""
        if any(each.is_open for each in self._record.operations if each.name in FAULTS):
            await trio.sleep(1)
            await self._await_recovery()
            await self._end_faults()

    async def _end_faults(self) -> None:
        heal_faults(self._user, self._faults)

    async def _await_recovery(self) -> None:
        """The client's check ends the history if this takes too long."""
        await _wait(lambda: not self._site.availability.is_recovery_due, float("inf"))

    async def _settle(self) -> None:
        await self._heal()
        await self._await_operations()
        await trio.sleep(2)
        await _wait(lambda: not self._record.list_running("migrate"), _OPERATION_S)
        await self._await_recovery()
        await self._converge(find_false_status)
        self._record.note("settled")

    async def _follow_advice(self) -> None:
        async def perform(step: Step) -> Operation:
            operation = self._send(step)
            await self._settle()
            return operation

        follower = Follower(self._user, perform, self._settle)
        await self._converge(find_missing_advice)
        while await follower.follow_first_step():
            await self._converge(find_missing_advice)

    async def _redeploy_own_source(self) -> None:
        if (version := await find_own_version(self._user)) is None:
            return
        # A restart has no result of its own, and may still be replacing containers.
        with trio.move_on_after(_CONVERGENCE_S):
            while await is_replacing(self._user):  # noqa: ASYNC110
                await trio.sleep(2)
        before = await take_snapshot(self._user)
        deploy = self._send(("deploy-again", str(version)))
        await self._settle()
        after = await take_snapshot(self._user)
        complaint = find_unreported_change(before, after, is_cluster=self._record.history.nodes > 1)
        if complaint := complaint or (find_stale_report(after) if deploy.status == "succeeded" else None):
            self._record.fail(*complaint)
            await trio.lowlevel.checkpoint()

    async def _converge(self, find: Callable[[User], Awaitable[Complaint | None]]) -> None:
        """Commands without a result of their own, such as `stop`, take effect after their response."""
        began_s = trio.current_time()
        while (complaint := await find(self._user)) is not None:
            if trio.current_time() > began_s + _CONVERGENCE_S and not self._record.list_running("migrate"):
                self._record.fail(*complaint)
            await trio.sleep(2)

    async def _check_losses(self) -> None:
        """Compare the rows that are missing after a fault with the cluster's report of a failover."""
        losses = self._site.ledger.losses
        while await _wait(lambda: bool(losses), float("inf"), 1):
            loss = losses.pop(0)
            volume = await self._user.get(f"/volumes/{loss.volume}", consistent="true")
            failover = ((volume or {}).get("replication") or {}).get("last_failover")
            if not (failover and loss.is_within(failover["most_lost_s"])):
                message = f"{len(loss.rows)} rows of {loss.last_s - loss.first_s:.1f} s are lost; reported: {failover}"
                self._record.fail("data-stays", message)

    async def _open(self) -> None:
        await self._expect("first-deploy", "backup-init")
        if start := self._record.history.start:
            if start != "empty":
                self._send(("deploy", start))
                await self._await_operations()
            return
        await self._expect("first-deploy", "deploy")
        if self._record.history.volume == "copies" and self._record.history.nodes > 1:
            await self._converge(_find_missing_copy)
        await trio.sleep(1)
        await self._expect("first-deploy", "backup")
        await trio.sleep(_RESPONSE_S)

    async def _close(self) -> None:
        record, user = self._record, self._user
        record.note("closing")
        record.closing_s = trio.current_time()
        lacks_data = any(each.name in ("leave", "volume-rm") for each in record.list_operations(Effect.STOPS))
        if not lacks_data:
            # The next steps do not cover lost data.
            await self._follow_advice()
        if record.list_operations(Effect.CORDONS) or any(each.name == "reboot" for each in record.operations):
            for number in sorted({node.number for node in user.cluster.nodes} - user.departed):
                await self._expect("can-be-restored", f"activate {number}")
            self._send(("reboot-cancel",))
        if any(each.name == "backup-disable" for each in record.operations):
            await self._expect("can-be-restored", "backup-init")
        await self._redeploy_own_source()
        for key, kind in ((FLAVOR, "stack-variable"), (KEY, "stack-secret")):
            if any(each and each.text == WRONG for each in list_possible_values(record, key, trio.current_time())):
                await self._correct(kind)
        if lacks_data or not self._site.availability.is_serving or may_be_mixed(record, trio.current_time()):
            await self._repair(lacks_data=lacks_data)
        await self._expect("can-be-restored", "backup")
        await self._check_repository()
        await self._expect("can-be-restored", "rm volumes")
        await _wait(lambda: not (record.list_running() or record.list_added()), _CONVERGENCE_S)
        await self._expect("can-be-restored", "restore last")
        await self._site.send_request()
        if not self._site.availability.is_serving:
            record.fail("can-be-restored", "the restore has succeeded, but the site is down")
        self._site.ledger.check_restored(record.operations[-1], [*record.list_running("db"), *record.list_added()])
        await self._converge(find_false_status)
        await self._expect("can-be-restored", "deploy prune")
        await self._converge(find_false_status)
        await self._remove_all()
        await self._converge(find_leftover)

    async def _correct(self, kind: str) -> None:
        """Replace a wrong value that a failed deploy has left saved."""
        self._send(("set", kind))
        await self._settle()

    async def _repair(self, *, lacks_data: bool) -> None:
        """Deploy a stack that the user has stopped or broken. If the user has given up its data, start again."""
        if lacks_data:
            self._send(("rm", "volumes"))
            await self._settle()
            for volume in await self._user.list("/volumes"):
                await self._user.request("DELETE", f"/volumes/{volume['name']}", query={"force": True})
        await self._expect("deploy-repairs", "deploy prune")
        await self._settle()

    async def _check_repository(self) -> None:
        """No fault of a history touches the backup repository, so it must have all that its inventory names."""
        await self._user.get("/backups/stacks", check="true")
        for alert in await self._user.list("/alerts", consistent="true"):
            if alert["kind"] in ("backup-incomplete", "backup-damaged"):
                self._record.fail("can-be-restored", alert["message"])

    async def _remove_all(self) -> None:
        user = self._user
        await self._expect("nothing-is-left", "rm volumes")
        await user.request("DELETE", f"/backup-schedules/{SCHEDULE}")
        await user.request("DELETE", f"/stacks/{CLONE}", query={"volumes": True, "secrets": True})
        await _wait(
            lambda: not any(each.is_running for each in (*self._record.containers, *self._record.added)), _CONVERGENCE_S
        )
        # The manual says that these stay. Whatever else is left, such as a frozen container, is a fault.
        volumes = await user.list("/volumes")
        for row in volumes:
            await user.request("DELETE", f"/volumes/{row['name']}")
        for fault in self._record.list_operations(Effect.LOSES_NODE):
            if self._record.list_operations(Effect.MOVES, fault.began_s, fault.began_s):
                await trio.sleep_until(fault.ended_s + _UNRECORDED_S)
        for row in await user.list("/kept-copies", namespace=None):
            await user.request("DELETE", f"/kept-copies/{row['id']}", query={"namespace": row["namespace"]})
        if volumes or any(
            each.name in ("secret-create", "schedule-run", "git-variable") for each in self._record.operations
        ):
            for row in await user.list("/security/secrets"):
                await user.request("DELETE", f"/security/secrets/{row['name']}")


class _SimulatedRun(Run):
    def __init__(self, cluster: SimulatedCluster, record: Record, patch: pytest.MonkeyPatch) -> None:
        super().__init__(record, Site(record, lambda one, other: one == other or self._faults.can_reach(one, other)))
        self._cluster = cluster
        cluster.programs.update(self._site.programs)
        restore_files = Repository.restore_files

        async def fetch_slowly(*arguments: Any, **options: Any) -> Any:
            await trio.sleep(_FETCH_S if trio.current_time() < record.closing_s else 0)
            return await restore_files(*arguments, **options)

        def note_replica(parts: NodeComponents, core: Any, membership: Any) -> None:
            make_parts(parts, core, membership)
            self._replicas[core.node_id] = parts.api.deps.replica

        self._replicas: dict[str, Any] = {}
        make_parts = NodeComponents.__init__
        patch.setattr(NodeComponents, "__init__", note_replica)
        patch.setattr(Repository, "restore_files", fetch_slowly)
        patch.setattr(machine_rebooter, "run_reboot_command", self._request_reboot)
        # The simulated engine runs the program that has the image's name.
        patch.setattr("consensus.model.process_engine_support._runs_program_from_image", lambda _: False)
        self._repository, self._build_times = MemoryRepository(), random.Random(record.history.seed)
        simulate_runs(patch, self._repository, self._build)

    async def run(self, closes: bool) -> None:
        async with log_in(self._cluster, self._record, self._repository) as user:
            await self.perform(user, Faults(self._cluster), self._record.history.steps, closes=closes)
        self._faults.heal_all()

    async def _close(self) -> None:
        await super()._close()
        await self._converge(self._find_left_row)

    async def _find_left_row(self, user: User) -> Complaint | None:
        leader = self._cluster.node(await user.find_node("leader"))
        return find_left_row(self._replicas[leader.name].state)

    async def _build(self, run_id: str, commit: str) -> None:
        record = self._record
        is_cached = len(record.operations) <= 2 or trio.current_time() > record.closing_s
        record.building.add(run_id)
        try:
            await trio.sleep(_CACHED_BUILD_S if is_cached else self._build_times.choice(_BUILD_S))
        finally:
            record.building.discard(run_id)
        note_build(self._user, run_id, commit)

    async def _request_reboot(self, _command: object) -> str:
        self._nursery.start_soon(self._reboot, current_node.get().number)
        return ""

    async def _reboot(self, number: int) -> None:
        node = self._cluster.node(number)
        self._record.note(f"node {number} reboots")
        await node.shut_down()
        power_cut = self._faults.power_off(number)
        await trio.sleep(_REBOOT_S)
        power_cut.heal()
        node.start_in_loop()


class _RunWithNeighbours(_SimulatedRun):
    """The first neighbour starts with a deploy and a backup. Both end with a restore and their removal."""

    def __init__(self, cluster: SimulatedCluster, record: Record, patch: pytest.MonkeyPatch) -> None:
        super().__init__(cluster, record, patch)
        self._neighbours = Neighbours(record, cluster.data_dir.parent, patch)
        cluster.programs["upload"] = self._neighbours.run_writer

    async def _open(self) -> None:
        await super()._open()
        self._user.neighbours, history = self._neighbours, self._record.history
        self._nursery.start_soon(self._neighbours.check_moves, self._user)
        await self._expect("first-deploy", f"neighbour-deploy {NEIGHBOURS[0]}")
        if (history.source, history.volume) == ("host-path", "copies") and history.nodes > 1:
            await self._converge(partial(_find_missing_copy, volume="index", stack=NEIGHBOURS[0]))
        await trio.sleep(4)
        await self._expect("first-deploy", f"neighbour-backup {NEIGHBOURS[0]}")

    async def _settle(self) -> None:
        await super()._settle()
        await self._converge(self._neighbours.find_false_status)

    async def _follow_advice(self) -> None:
        await self._follow_advice_of_neighbours()
        await super()._follow_advice()

    async def _follow_advice_of_neighbours(self) -> None:
        """Run the first next step of each neighbour that is down, as long as that is a command."""
        user = self._user
        for name in NEIGHBOURS:
            followed = []
            while not self._neighbours.ledger.find_writer(name):
                steps = (await user.get(f"/stacks/{name}", consistent="true") or {}).get("next_steps")
                if not steps or not (words := steps[0]["command"]) or words[:2] == ["stack", "recover"]:
                    break
                self._record.note(f"the advice is: {steps[0]['text']} `hivemind {' '.join(words)}`")
                match words:
                    case _ if words in followed:
                        self._record.fail("advice-works", f"the advice loops: {steps[0]['text']}")
                    case ["node", "activate", node]:
                        await self._expect("advice-works", f"activate {user.find_number(node)}")
                    case ["stack", ("start" | "deploy") as verb, stack] if stack == name:
                        await self._expect("advice-works", f"neighbour-{verb} {name}")
                    case _:
                        self._record.fail("advice-works", f"the user cannot follow `hivemind {' '.join(words)}`")
                followed.append(words)
                await self._settle()

    async def _close(self) -> None:
        user, ledger = self._user, self._neighbours.ledger
        await self._follow_advice_of_neighbours()
        if not user.departed:
            for node in user.cluster.nodes if self._record.list_operations(Effect.CORDONS | Effect.MOVES) else ():
                await self._expect("can-be-restored", f"activate {node.number}")
            if any(each.name == "backup-disable" for each in self._record.operations):
                await self._expect("can-be-restored", "backup-init")
            await self._expect("can-be-restored", f"neighbour-restore {NEIGHBOURS[0]} first")
            if not await _wait(lambda: bool(ledger.find_writer(NEIGHBOURS[0])), _CONVERGENCE_S):
                self._record.fail("can-be-restored", f"the restore has succeeded, but {NEIGHBOURS[0]} is down")
            await self._settle()
        for name in NEIGHBOURS:
            await user.request("DELETE", f"/stacks/{name}", query={"volumes": True, "secrets": True})
        await _wait(lambda: not any(map(ledger.find_writer, NEIGHBOURS)), _CONVERGENCE_S)
        for bind in (each for each in self._record.operations if each.name == "neighbour-bind"):
            # Its volume may belong to a stack that was never deployed.
            await user.request("DELETE", f"/volumes/{bind.step[2]}", query={"namespace": bind.step[1]})
        # The manual says that the alert stays until it is acknowledged.
        for alert in (each for each in await list_open_alerts(user) if each["kind"] == "host-path-split"):
            await user.request("POST", f"/alerts/{alert['id']}/acknowledge")
        await super()._close()


async def _find_missing_copy(user: User, volume: str = "", stack: str = STACK) -> Complaint | None:
    replication = (await user.get(f"/volumes/{volume or user.project.volume}", namespace=stack))["replication"]
    is_ready = replication and replication["ready"] == 2 and replication["auto_failover"]
    return None if is_ready else ("first-deploy", f"the volume of {stack} is not replicated: {replication}")


async def _wait(condition: Callable[[], bool], timeout_s: float, pause_s: float = 0.25) -> bool:
    with trio.move_on_after(timeout_s):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(pause_s)
    return condition()
