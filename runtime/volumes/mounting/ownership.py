"""Makes the volumes that a user has added to a stack's service writable for the service's user."""

import io
import tarfile

from consensus.queries.volumes.data_transfers import find_stored_source, list_mounts_not_in_stack_files
from runtime.engine.base import Engine
from runtime.engine.errors import NoSuchFile
from runtime.engine.volume_permissions import DirectoryPermissions
from runtime.volumes.mounting.provider import VolumeProvider

_MAX_PASSWD_BYTES = 1 << 20


async def chown_added_volumes(
    engine: Engine, volumes: VolumeProvider, task_id: str, engine_id: str, image: str
) -> None:
    """Make the main container's user own the root of each added volume, if root currently owns it.

    The engine leaves a new volume owned by root unless the image contains its path. The engine sets the owner when it
    creates the container, so call this afterwards. `image` must be present on the engine. Raises EngineError.
    """
    state = volumes.state()
    task = state.tasks.get(task_id)
    if task is None or engine.name == "process":
        return
    spec = state.specs[task.app, task.revision]
    added = list_mounts_not_in_stack_files(find_stored_source(state, spec.namespace), spec)
    found = (volumes.find(mount.resolve_for_replica(task.slot).name) for mount in added)
    names = [each.name for each in found if each is not None and each.type == "local" and not each.snapshot]
    if names and (uid := await _find_container_uid(engine, engine_id)):
        for name in names:
            await engine.set_access(
                await volumes.ensure_engine_volume(name), DirectoryPermissions(owner=uid), image=image
            )


async def _find_container_uid(engine: Engine, engine_id: str) -> int | None:
    """Return the container's UID, or None if the image lacks the user name, which makes the start fail."""
    user = (await engine.inspect_setup(engine_id)).user.partition(":")[0]
    if user in ("", "root"):
        return 0
    if (uid := _parse_numeric_uid(user)) is not None:
        return uid
    accounts = (line.split(":") for line in (await _read_passwd(engine, engine_id)).splitlines())
    return next((_parse_numeric_uid(fields[2]) for fields in accounts if fields[0] == user and len(fields) > 2), None)


def _parse_numeric_uid(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdecimal() and len(text) <= 10 and int(text) < 2**31 else None


async def _read_passwd(engine: Engine, engine_id: str) -> str:
    """Return the container's /etc/passwd, or "" if it is missing, too large or not a regular file."""
    archive = bytearray()
    try:
        async with engine.read_files(engine_id, "/etc/passwd") as chunks:
            async for chunk in chunks:
                archive += chunk
                if len(archive) > _MAX_PASSWD_BYTES:
                    return ""
    except NoSuchFile:
        return ""
    with tarfile.open(fileobj=io.BytesIO(archive), mode="r:") as tar:
        member = tar.next()
        file = tar.extractfile(member) if member is not None and member.isreg() else None
        return "" if file is None else file.read().decode(errors="replace")
