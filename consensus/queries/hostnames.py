"""The hostname that a replica with data passes on to its successors.

Docker names a host after its container's id, and docker compose keeps the container in a restart. Here a restart or a
move creates a new container, in which a program such as RabbitMQ would look for its data under another name.
"""

from __future__ import annotations

import hashlib
import re

from consensus.log.features import SAFE_RESTARTS
from consensus.model.anonymous_volume import slot_key
from consensus.model.namespace import short
from consensus.model.task import HOLDER, Task
from consensus.queries.writers import list_single_writer_volumes
from consensus.store.anonymous_volumes import find_slot_volumes
from consensus.store.state import State

_DIGITS = 12
"""As in Docker's hostnames, so that none hides the name of a service."""
_ENGINE_ID = re.compile("[0-9a-f]{64}")
_ENGINE_SOCKETS = ("docker.sock", "podman.sock")


def find_hostname(state: State, task: Task) -> str | None:
    """Return the hostname that outlasts the task's container; None if its spec or its engine chooses one."""
    return (
        get_slot_hostname(state, task) if state.feature_level >= SAFE_RESTARTS and keeps_hostname(state, task) else None
    )


def get_slot_hostname(state: State, task: Task) -> str:
    """Return the result of `find_hostname` for a task that keeps its hostname.

    It depends on nothing that a backup lacks. The engine resolves hostnames for all containers of its node, so they
    must differ between namespaces.
    """
    app, key = state.apps.get(task.app), slot_key(task)
    if app is not None and key in app.hostnames:
        return app.hostnames[key]
    namespace = state.specs[task.app, task.revision].namespace
    return hashlib.sha256(f"{namespace}/{short(task.app)}/{key}".encode()).hexdigest()[:_DIGITS]


def keeps_hostname(state: State, task: Task) -> bool:
    """Return whether the task is the only writer of a volume, so that it never runs together with its successor.

    Programs with the engine's socket find their own container by the hostname, which must therefore be its id.
    """
    app, spec = state.apps.get(task.app), state.resolve_spec(task)
    if app is None or task.run or spec.hostname or spec.stable_names or spec.network_mode == "host":
        return False
    if any(path.endswith(_ENGINE_SOCKETS) for path in spec.host_paths):
        return False
    # The holder of a replica's network is created before the replica has claimed its anonymous volumes.
    slot = find_slot_volumes(state, task)
    return (slot is not None and bool(slot.used)) or bool(list_single_writer_volumes(state, app, spec))


def map_engine_hostnames(state: State, app: str) -> dict[str, str]:
    """Return the hostnames that engines have given those of the app's replicas that keep theirs, by `slot_key`."""
    found = {}
    # The serving replica of a slot comes last, and so decides.
    for task in sorted(state.list_app_tasks(app), key=lambda task: (task.serving, task.created_at_s, task.id)):
        engine_id = task.containers.get(HOLDER, task.status).engine_id
        if engine_id and _ENGINE_ID.fullmatch(engine_id) and keeps_hostname(state, task):
            found[slot_key(task)] = engine_id[:_DIGITS]
    return found
