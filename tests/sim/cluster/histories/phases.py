"""The phases that `until` waits for, as the user sees them."""

from collections.abc import Awaitable, Callable, Mapping

import trio

from tests.sim.cluster.histories.record import Effect
from tests.sim.cluster.histories.user import User


def _has_status(effect: Effect, status: str) -> Callable[[User], Awaitable[bool]]:
    async def check(user: User) -> bool:
        return any(each.status == status for each in user.record.list_operations(effect, trio.current_time()))

    return check


async def _is_migrating(user: User) -> bool:
    """True a second after the start, by which time the cluster knows of it."""
    return any(trio.current_time() > each.started_s + 1 for each in user.record.list_running("migrate"))


async def _is_building(user: User) -> bool:
    return bool(user.record.building)


async def _is_moving(user: User) -> bool:
    volume = await user.get(f"/volumes/{user.project.volume}")
    return bool(volume and volume["replication"] and volume["replication"]["move"])


PHASES: Mapping[str, Callable[[User], Awaitable[bool]]] = {
    "building": _is_building,
    "migrating": _is_migrating,
    "finishing": _has_status(Effect.DEPLOYS, "finishing"),
    "rolling-back": _has_status(Effect.DEPLOYS, "rolling_back"),
    "fetching": _has_status(Effect.RESTORES, "fetching"),
    "stopping": _has_status(Effect.RESTORES, "stopping"),
    "starting": _has_status(Effect.RESTORES, "starting"),
    "moving": _is_moving,
}
