"""Warns when a stack deploy replaces a mounted project folder whose newest files exist only in its volume.

Under Docker Compose, a folder has its data, so it can be moved or mounted differently. In a stack, containers write to
the folder's volume instead, and the local folder stays as it was.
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
    """Yield a warning for each writable folder volume that no changed service keeps, and that another mount replaces.

    Services are not matched by name, because the same deploy may rename them.
    """
    changes = [each for each in planned if each.kind == "app" and each.operation is not None]
    coming = [spec for each in changes if isinstance(spec := each.after or each.spec, WorkloadSpec)]
    mounts = [mount for spec in coming for mount in spec.volumes]
    targets = {each.mount_path for each in mounts}
    targets.update(each.mount_path for spec in coming for each in spec.binds)
    targets.update(each.mount_path for spec in coming for each in spec.data_directories)
    for app in filter(None, (find_row_by_name(state, "apps", stack, each.name) for each in changes)):
        for mount in app.spec.volumes:
            volume = state.volumes.get(mount.name)
            if volume is None or volume.type != "local" or FOLDER_LABEL not in volume.labels or mount.read_only:
                continue
            if mount.mount_path in targets and not any(_covers(each, mount) for each in mounts):
                yield (
                    f"{strip_namespace(app.name)}: what it has written to {mount.mount_path} is not in your local"
                    f" folder, but only in volume {strip_namespace(volume.name)}, which this deploy replaces there. The"
                    " volume stays: to use it again, restore the folder's name and its mount, and deploy"
                )


def _covers(new: VolumeMount, old: VolumeMount) -> bool:
    """Return whether the mount `new` shows all files of the mount `old`."""
    is_same = strip_namespace(new.name) == strip_namespace(old.name)
    return is_same and (not new.sub_path or is_within(f"/{old.sub_path or ''}", f"/{new.sub_path}"))
