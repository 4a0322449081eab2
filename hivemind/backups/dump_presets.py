"""Detects whether a volume can be backed up as a database dump instead of as files."""

from api.formats.compose.extensions.databases import list_command_line_words
from api.stacks.catalog.database_servers import DatabaseServerLayout, detect_database_server, is_at_or_below
from consensus.model.app_spec import AppSpec
from consensus.model.backup import Dump
from consensus.model.namespace import strip_namespace
from consensus.model.task import TaskState
from consensus.store.state import State
from runtime.engine.image_metadata import ImageFacts


def find_dump_preset(state: State, volume: str) -> Dump | None:
    """Return the dump preset for the known database server that runs on the volume.

    Returns None if there is no such server, or if other containers may store files in the volume too.
    """
    tasks = [task for task in state.list_tasks_mounting_volume(volume) if task.wanted and not task.run]
    if len(tasks) != 1 or tasks[0].status.state is not TaskState.RUNNING:
        return None
    spec = state.resolve_task_spec(tasks[0])
    if any(mount.name == volume for side in spec.sidecars for mount in side.volumes):
        return None
    database = state.databases.get(spec.name)
    if database is not None and database.data is not None and database.data.volume == volume:
        return Dump(app=strip_namespace(spec.name), preset="postgres")
    server = _find_database_server(spec)
    if server is None or server.preset is None:
        return None
    mounts = (mount for mount in spec.volumes if is_at_or_below(server.directory, mount.mount_path))
    data = max(mounts, key=lambda mount: len(mount.mount_path), default=None)
    return (
        Dump(app=strip_namespace(spec.name), preset=server.preset) if data is not None and data.name == volume else None
    )


def is_database(spec: AppSpec) -> bool:
    return spec.database is not None or _find_database_server(spec) is not None


def _find_database_server(spec: AppSpec) -> DatabaseServerLayout | None:
    return detect_database_server(spec, ImageFacts(), " ".join(["", *list_command_line_words(spec)]))
