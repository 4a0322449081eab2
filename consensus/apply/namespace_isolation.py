"""Enforces namespace isolation: specs cannot use other namespaces' objects, and objects cannot move."""

from consensus.apply.draft import Draft
from consensus.model.app_spec import AppSpec
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import Refusal, conflict


def check_same_namespace(name: str, before: WorkloadSpec, after: WorkloadSpec) -> Refusal | None:
    """Return a refusal if `after` is in a different namespace from `before`."""
    if before.namespace == after.namespace:
        return None
    return conflict(f"namespace: {name!r} is in {before.namespace!r}; to move it, delete it and create it again")


def check_cross_namespace_references(draft: Draft, spec: WorkloadSpec) -> Refusal | None:
    """Return a refusal if `spec` uses a volume or a service of another namespace."""
    state = draft.state
    for mount in spec.all_volume_mounts:
        volume = state.volumes.get(mount.name)
        if volume is not None and volume.namespace != spec.namespace:
            return conflict(f"volumes: {mount.name!r} is not in namespace {spec.namespace!r}")
    if isinstance(spec, AppSpec):
        service = state.services.get(spec.service or spec.name)
        if service is not None and service.namespace != spec.namespace:
            return conflict(f"service: {service.name!r} is not in namespace {spec.namespace!r}")
    return None
