"""The API view of a stack's topology: the dependencies, volumes, nodes and limits of each of its services."""

from collections.abc import Sequence

from msgspec import Struct

from consensus.model.app import App
from consensus.model.database import POSTGRES_IMAGES
from consensus.model.image import repository
from consensus.model.job import Job
from consensus.model.namespace import strip_namespace
from consensus.queries.apps.dependencies import is_migration
from consensus.store.state import State

_OTHER_DATABASES = frozenset({"mariadb", "mongo", "mysql", "redis", "valkey"})


class StackMember(Struct, frozen=True, kw_only=True):
    """An app or job in the topology of its stack.

    Attributes:
        is_database: whether it is a managed database, or runs the image of a common database server.
        depends_on: the apps of the same stack that must start before it, such as its added databases.
        volumes: the named volumes that it mounts.
        nodes: the nodes with its current containers; empty for a job.
        is_migration: whether it runs to completion during a deploy, while other services wait for it.
        cpu_limit, memory_limit_bytes: the limits of each replica, including its sidecars; null if there is none.
    """

    name: str
    is_database: bool
    depends_on: list[str]
    volumes: list[str]
    nodes: list[str]
    is_migration: bool = False
    cpu_limit: float | None = None
    memory_limit_bytes: int | None = None


def describe_topology(state: State, members: Sequence[App | Job]) -> list[StackMember]:
    keys = {each.name for each in members}
    return [
        StackMember(
            name=strip_namespace(member.name),
            is_database=isinstance(member, App) and _is_database(member),
            depends_on=[strip_namespace(each.app) for each in member.spec.depends_on if each.app in keys],
            volumes=sorted({strip_namespace(mount.name) for mount in member.spec.all_volume_mounts}),
            nodes=_list_app_node_ids(state, member) if isinstance(member, App) else [],
            is_migration=isinstance(member, App) and is_migration(state, member),
            cpu_limit=member.spec.total_replica_resources.cpu_limit,
            memory_limit_bytes=member.spec.total_replica_resources.memory_limit_bytes,
        )
        for member in members
    ]


def _is_database(app: App) -> bool:
    image = repository(app.spec.image).rpartition("/")[2]
    return bool(app.spec.database or POSTGRES_IMAGES.fullmatch(image)) or image in _OTHER_DATABASES


def _list_app_node_ids(state: State, app: App) -> list[str]:
    return sorted({task.node_id for task in state.list_app_tasks(app.name) if task.wanted and task.node_id})
