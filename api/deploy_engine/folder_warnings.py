"""Warns when a stack deploy replaces a mounted project folder that is shared, or newer in its volume.

Under Docker Compose, a folder has its data, so it can be moved or mounted differently. In a stack, containers write to
the folder's volume instead, and the local folder stays as it was. Only an adoption makes stacks share a folder.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from api.deploy_engine.changes import PlannedChange
from api.views.stack import FOLDER_LABEL
from consensus.model.database_data_paths import is_within
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import strip_namespace
from consensus.model.workload import WorkloadSpec
from consensus.queries.stacks.stack_deploys import find_row_by_name
from consensus.store.state import State


def warn_of_replaced_folders(state: State, stack: str, planned: Sequence[PlannedChange]) -> Iterator[str]:
    """Yield a warning for each folder's volume that no changed service keeps, and that another mount replaces.

    Services are not matched by name, because the same deploy may rename them.
    """
    changes = [each for each in planned if each.kind == "app" and each.operation is not None]
    coming = [spec for each in changes if isinstance(spec := each.after or each.spec, WorkloadSpec)]
    mounts = [mount for spec in coming for mount in spec.volumes]
    copies = {each.mount_path for each in mounts}
    copies.update(each.mount_path for spec in coming for each in spec.data_directories)
    binds = {each.mount_path for spec in coming for each in spec.binds}
    for app in filter(None, (find_row_by_name(state, "apps", stack, each.name) for each in changes)):
        name = strip_namespace(app.name)
        for mount in app.spec.volumes:
            volume, path = state.volumes.get(mount.name), mount.mount_path
            if volume is None or FOLDER_LABEL not in volume.labels or any(_covers(each, mount) for each in mounts):
                continue
            if volume.type == "hostpath" and path in copies:
                yield (
                    f"{name}: {path} was the shared folder {volume.path} on node {volume.node_id}, and is no longer"
                    " shared with other stacks. To share a folder, write its absolute path in the mount"
                )
            elif volume.type == "local" and not mount.read_only and (path in copies or path in binds):
                yield (
                    f"{name}: what it has written to {path} is not in your local folder, but only in volume"
                    f" {strip_namespace(volume.name)}, which this deploy replaces there. The volume stays: to use it"
                    " again, restore the folder's name and its mount, and deploy"
                )


def _covers(new: VolumeMount, old: VolumeMount) -> bool:
    """Return whether the mount `new` shows all files of the mount `old`."""
    is_same = strip_namespace(new.name) == strip_namespace(old.name)
    return is_same and (not new.sub_path or is_within(f"/{old.sub_path or ''}", f"/{new.sub_path}"))
