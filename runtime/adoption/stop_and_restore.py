"""Stops the containers of a compose project that is being adopted, and restores them on rollback.

Restart policies are disabled so that the containers stay stopped. Both operations are idempotent.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter

import trio
from msgspec import Struct

from consensus.model.compose_adoption import AdoptedContainer
from runtime.adoption.inventory import SERVICE_LABEL
from runtime.engine.base import Engine
from runtime.engine.errors import ContainerNotFound, EngineError, EngineUnavailable

_DEPENDENCIES_LABEL = "com.docker.compose.depends_on"
"""The label's value looks like ``db:service_healthy:false,cache:service_started:true``."""
RESTORE_TIMEOUT_S = 60.0
"""How long a failing start is retried, and how long a container waits for its dependencies to become healthy."""
_POLL_S = 0.5


class _ProjectContainerWithDependencies(Struct, frozen=True):
    """A container of the project. `conditions` maps each service that it depends on to the awaited condition."""

    container: AdoptedContainer
    service: str
    conditions: dict[str, str]


async def stop_project(engine: Engine, containers: Sequence[AdoptedContainer]) -> None:
    """Disable the restart policies, and then stop the containers. Raises EngineError."""
    for container in containers:
        if container.restart_policy != "no":
            await engine.set_restart_policy(container.engine_id, "no")
    for wave in reversed(await _group_by_start_order(engine, containers)):
        await _run_for_each(lambda member: engine.stop(member.container.engine_id), wave)


async def restore_project(engine: Engine, containers: Sequence[AdoptedContainer]) -> str:
    """Restore the restart policies, and start the containers that were running before.

    Returns a description of the failures, or "" if there were none. Raises EngineUnavailable, after which the call must
    be repeated.
    """
    waves = await _group_by_start_order(engine, containers)
    members = [member for wave in waves for member in wave]
    present = {member.container for member in members}
    problems = [f"{each.name} was removed" for each in containers if each.is_running and each not in present]

    async def attempt(member: _ProjectContainerWithDependencies, step: Callable[[], Awaitable[None]]) -> None:
        deadline_s = trio.current_time() + RESTORE_TIMEOUT_S
        while True:
            try:
                return await step()
            except EngineUnavailable:
                raise
            except EngineError as error:
                if trio.current_time() >= deadline_s:
                    problems.append(f"{member.container.name}: {error}")
                    return None
            await trio.sleep(_POLL_S)

    async def finish_stop(member: _ProjectContainerWithDependencies) -> None:
        # The engine continues a stop whose request was interrupted, and would ignore a start until the stop has
        # finished.
        if member.container.is_running:
            await attempt(member, lambda: engine.stop(member.container.engine_id))

    async def restore(member: _ProjectContainerWithDependencies) -> None:
        container = member.container
        if container.restart_policy != "no":
            await attempt(member, lambda: engine.set_restart_policy(container.engine_id, container.restart_policy))
        if container.is_running:
            await _wait_until_healthy(engine, [each for each in members if _must_be_healthy(each, member)])
            await attempt(member, lambda: engine.start(container.engine_id))

    for wave in reversed(waves):
        await _run_for_each(finish_stop, wave)
    for wave in waves:
        await _run_for_each(restore, wave)
    return "; ".join(sorted(set(problems)))


def _must_be_healthy(dependency: _ProjectContainerWithDependencies, member: _ProjectContainerWithDependencies) -> bool:
    return dependency.container.is_running and member.conditions.get(dependency.service) == "service_healthy"


async def _wait_until_healthy(engine: Engine, members: Sequence[_ProjectContainerWithDependencies]) -> None:
    with trio.move_on_after(RESTORE_TIMEOUT_S):
        for member in members:
            with suppress(ContainerNotFound):
                while (await engine.inspect_setup(member.container.engine_id)).is_unready:  # noqa: ASYNC110
                    await trio.sleep(_POLL_S)


async def _group_by_start_order(
    engine: Engine, containers: Sequence[AdoptedContainer]
) -> list[list[_ProjectContainerWithDependencies]]:
    """Return the containers that still exist in dependency order, grouped into waves that can start together."""
    members = []
    for container in containers:
        with suppress(ContainerNotFound):
            labels = (await engine.inspect(container.engine_id)).labels
            entries = (text.split(":") for text in labels.get(_DEPENDENCIES_LABEL, "").split(",") if text)
            conditions = {entry[0]: "".join(entry[1:2]) for entry in entries}
            members.append(_ProjectContainerWithDependencies(container, labels.get(SERVICE_LABEL, ""), conditions))
    sorter, waves = TopologicalSorter({member.service: list(member.conditions) for member in members}), []
    try:
        sorter.prepare()
    except CycleError:
        # A cycle means that the containers come from different versions of the compose file.
        return [members]
    while ready := sorter.get_ready():
        waves.append([member for member in members if member.service in ready])
        sorter.done(*ready)
    return waves


async def _run_for_each(
    step: Callable[[_ProjectContainerWithDependencies], Awaitable[None]],
    members: Sequence[_ProjectContainerWithDependencies],
) -> None:
    """Run `step` for all members concurrently until all have finished, then raise the first EngineError."""
    errors: list[EngineError] = []

    async def run(member: _ProjectContainerWithDependencies) -> None:
        try:
            await step(member)
        except EngineError as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(run, member)
    if errors:
        raise errors[0]
