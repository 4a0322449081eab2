"""Queries about per-replica volumes, such as `data-2` for the second replica of an app.

The cluster creates them with a label that names the app. An existing volume without that label has another purpose and
is never used for a replica. A user may create a volume with the label, for example to restore a backup.
"""

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.store.state import State

OWNER = "hivemind.app"
"""The label on a per-replica volume. Its value is the app's name without the namespace."""
_MAX_CHECKED_REPLICAS = 500
"""How many replicas' volumes are checked when a command is applied, which must be fast.

The scheduler checks the volumes of all replicas.
"""


def find_volume_not_owned_by_app(state: State, spec: AppSpec, slot: int) -> str:
    """Return a volume that replica number `slot` would mount but that does not belong to the app, or ""."""
    for mount in spec.all_volume_mounts:
        name = mount.resolve_for_replica(slot).name if mount.per_replica else ""
        # Volumes that were stored while names were unique in the whole cluster have no namespace in their key.
        for key in (name, strip_namespace(name)) if name else ():
            volume = state.volumes.get(key)
            if volume is None or (key != name and volume.namespace != spec.namespace):
                continue
            if key != name or (volume.namespace, volume.labels.get(OWNER)) != (
                spec.namespace,
                strip_namespace(spec.name),
            ):
                return key
    return ""


def list_pending_pooled_volumes(state: State, spec: AppSpec, slot: int) -> list[str]:
    """Return the not yet created volumes of replica number `slot` whose mounts request the storage pool."""
    asking = (
        each for each in spec.all_volume_mounts if each.policy and (each.policy.pooled or (each.policy.copies or 1) > 1)
    )
    return [name for mount in asking if (name := mount.resolve_for_replica(slot).name) not in state.volumes]


def make_owner_labels(state: State, name: str) -> dict[str, str]:
    """Return the labels that assign the volume `name` to the app whose replica would mount it, if there is one."""
    for key in state.find_rows_mounting("apps", [name]):
        if any(mount.per_replica and mount.may_refer_to(name) for mount in state.apps[key].spec.all_volume_mounts):
            return {OWNER: strip_namespace(key)}
    return {}


def explain_volume_not_owned_by_app(state: State, spec: AppSpec, replicas: int) -> str:
    """Return an error if any of the `replicas` would mount a volume that does not belong to the app, otherwise ""."""
    for slot in range(1, min(replicas, _MAX_CHECKED_REPLICAS) + 1) if spec.has_per_replica_volumes else ():
        if name := strip_namespace(find_volume_not_owned_by_app(state, spec, slot)):
            app = strip_namespace(spec.name)
            return (
                f"volume {name!r} would be that of replica {slot}, but it was not made for app {app!r}:"
                f" delete it, or create it with the label {OWNER}={app}"
            )
    return ""
