"""The reasons why a task cannot start yet, even though a suitable node exists.

Code branches on these types, and `format_wait_reason` formats them for users. The types are stored from feature level 3
on. Older versions stored only the text, from which legacy_messages.py recovers the type.
"""

from typing import assert_never

from msgspec import Struct

from consensus.model.namespace import strip_namespace

_WAITS_FOR = "waits for "
_END = f"{_WAITS_FOR}the end of "
_ROOM = f"{_WAITS_FOR}room on "


class AwaitedApp(Struct, frozen=True, omit_defaults=True):
    """An app dependency that is not up yet.

    Only `ready` of the `needed` replicas meet `condition` ("started" or "healthy"). `needed` is 0 if the app does not
    exist.
    """

    name: str
    ready: int = 0
    needed: int = 0
    condition: str = ""


class AwaitsApps(Struct, frozen=True, tag="apps"):
    """The task's app depends on `apps`, which are not up."""

    apps: tuple[AwaitedApp, ...]


class AwaitsRoom(Struct, frozen=True, tag="room"):
    """Lower-priority tasks on `node_id` are being preempted to free capacity for this task."""

    node_id: str


class AwaitsWriter(Struct, frozen=True, tag="writer", omit_defaults=True):
    """Task `task_id` is still writing to `volume`, which the two tasks must not write to concurrently.

    `volume` is "" in reports from the node's agent, which compares containers rather than volumes.
    """

    task_id: str
    volume: str = ""


class AwaitsPort(Struct, frozen=True, tag="port"):
    """Task `task_id` still holds `port` on this task's node. Both tasks use the host network."""

    task_id: str
    port: str


class AwaitsDevice(Struct, frozen=True, tag="device"):
    """Task `task_id`, which this task replaces, still holds a device that this task needs."""

    task_id: str


class AwaitsMove(Struct, frozen=True, tag="move"):
    """The final changes to `volume` are still being transferred to its new location."""

    volume: str


class AwaitsOperation(Struct, frozen=True, tag="operation"):
    """The task is a migration, and another operation is stopping its database or replacing its data."""

    description: str


Wait = AwaitsApps | AwaitsRoom | AwaitsWriter | AwaitsPort | AwaitsDevice | AwaitsMove | AwaitsOperation


def format_wait_reason(wait: Wait, waiter: str = "") -> str:
    """Format the reason for users. `waiter` is the key of the waiting app or job, whose namespace is omitted."""
    match wait:
        case AwaitsApps(apps):
            return _WAITS_FOR + "; ".join(_describe_awaited_app(app, waiter) for app in apps)
        case AwaitsRoom(node_id):
            return f"{_ROOM}{node_id}, where less important replicas stop"
        case AwaitsWriter(task_id, volume):
            return f"{_END}{task_id}, which writes to {f'volume {volume}' if volume else 'the same volume'}"
        case AwaitsPort(task_id, port):
            return f"{_END}{task_id}, which has port {port} of the node"
        case AwaitsDevice(task_id):
            return f"{_END}{task_id}, which has the device"
        case AwaitsMove(volume):
            return f"{_WAITS_FOR}the move of volume {volume}"
        case AwaitsOperation(description):
            return _WAITS_FOR + description
        case _:
            assert_never(wait)


def _describe_awaited_app(app: AwaitedApp, waiter: str) -> str:
    name = app.name.removeprefix(waiter.removesuffix(strip_namespace(waiter)))
    if not app.needed:
        return f"{name}, which does not exist"
    return f"{name} ({app.ready} of {app.needed} {app.condition})"
