"""Downgrades the mounts of stacks and manifests for a cluster whose older nodes lack the newer mount options."""

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from consensus.log.feature_levels import PROJECT_MOUNTS
from consensus.model.side_container import SideContainer
from consensus.model.workload import WorkloadSpec

_DIFFERENCE = (
    f"until all nodes have feature level {PROJECT_MOUNTS}, its mounted files are read-only, and its mounted directories"
    " also show the files of the image"
)


def downgrade_mounts(wanted: DesiredObjects) -> DesiredObjects:
    """Return `wanted` without the mount options that need feature level `PROJECT_MOUNTS`.

    Each affected app or job gets a note.
    """
    apps = {
        name: _downgrade_container_mounts(spec).map_side_containers(_downgrade_container_mounts)
        for name, spec in wanted.apps.items()
    }
    jobs = {
        name: _downgrade_container_mounts(spec).map_side_containers(_downgrade_container_mounts)
        for name, spec in wanted.jobs.items()
    }
    notes = [
        *(DeployNote(name, _DIFFERENCE) for name, spec in apps.items() if spec != wanted.apps[name]),
        *(DeployNote(name, _DIFFERENCE) for name, spec in jobs.items() if spec != wanted.jobs[name]),
    ]
    return replace(wanted, apps=apps, jobs=jobs, notes=(*wanted.notes, *notes))


def _downgrade_container_mounts[C: WorkloadSpec | SideContainer](container: C) -> C:
    return replace(
        container,
        data_directories=[],
        configs=[replace(mount, writable=False) for mount in container.configs],
        secrets=[replace(mount, writable=False) for mount in container.secrets],
        volumes=[replace(mount, no_copy=False) for mount in container.volumes],
    )
