"""Stable hostnames for stateful replicas, which are kept when the container is replaced.

Docker uses the container id as the hostname, and docker compose keeps the container across a restart. In Hivemind, a
restart or move creates a new container, in which a program such as RabbitMQ would look for its data under a different
name.
"""

import hashlib
import re

from consensus.log.feature_levels import SAFE_RESTARTS
from consensus.model.anonymous_volume import get_replica_slot_key
from consensus.model.namespace import strip_namespace
from consensus.model.task import NETWORK_HOLDER, Task
from consensus.queries.volumes.single_writer_rule import list_single_writer_volumes
from consensus.store.anonymous_volumes import find_slot_volumes
from consensus.store.state import State

_DIGITS = 12
"""The same length as Docker's hostnames, so that a hostname does not shadow a service's name."""
_ENGINE_ID = re.compile("[0-9a-f]{64}")
_ENGINE_SOCKETS = ("docker.sock", "podman.sock")


def find_stable_hostname(state: State, task: Task) -> str | None:
    """Return the task's stable hostname, or None if its spec or the container engine chooses the hostname."""
    return (
        get_slot_hostname(state, task)
        if state.feature_level >= SAFE_RESTARTS and needs_stable_hostname(state, task)
        else None
    )


def get_slot_hostname(state: State, task: Task) -> str:
    """Return the stable hostname of a task that is known to have one.

    The name depends only on data that backups include. The engine resolves hostnames for all containers on its node, so
    they must differ between namespaces.
    """
    app, key = state.apps.get(task.app), get_replica_slot_key(task)
    if app is not None and key in app.hostnames:
        return app.hostnames[key]
    namespace = state.specs[task.app, task.revision].namespace
    return hashlib.sha256(f"{namespace}/{strip_namespace(task.app)}/{key}".encode()).hexdigest()[:_DIGITS]


def needs_stable_hostname(state: State, task: Task) -> bool:
    """Return whether the task gets a stable hostname because it is the only writer of a volume.

    Such a task never runs at the same time as its successor. Containers that mount the engine's socket are excluded:
    they find their own container by hostname, which must therefore be the container id.
    """
    app, spec = state.apps.get(task.app), state.resolve_task_spec(task)
    if app is None or task.run or spec.hostname or spec.stable_names or spec.network_mode == "host":
        return False
    if any(path.endswith(_ENGINE_SOCKETS) for path in spec.host_paths):
        return False
    # The container that holds a replica's network is created before the replica has claimed its anonymous volumes.
    slot = find_slot_volumes(state, task)
    return (slot is not None and bool(slot.used)) or bool(list_single_writer_volumes(state, app, spec))


def map_engine_hostnames(state: State, app: str) -> dict[str, str]:
    """Return the engine-assigned hostnames of the app's replicas that need a stable one, by `get_replica_slot_key`."""
    found = {}
    # The serving replica of a slot is sorted last, so its hostname wins.
    for task in sorted(state.list_app_tasks(app), key=lambda task: (task.serving, task.created_at_s, task.id)):
        engine_id = task.containers.get(NETWORK_HOLDER, task.status).engine_id
        if engine_id and _ENGINE_ID.fullmatch(engine_id) and needs_stable_hostname(state, task):
            found[get_replica_slot_key(task)] = engine_id[:_DIGITS]
    return found
