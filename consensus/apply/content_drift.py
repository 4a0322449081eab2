"""Detects manual changes (drift) to a stack's secrets, config files and volume policies.

These changes do not show in the apps' specs, so comparing specs misses them.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.namespace import strip_namespace
from consensus.model.stack_backup_contents import StackContents
from consensus.model.stack_rendering import Rendering
from consensus.queries.apps.secret_and_config_usage import FIELDS, list_secret_or_config_mounts
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.rollouts.secret_and_config_rollouts import has_pending_version
from consensus.queries.volumes.volume_groups import find_replication_policy
from consensus.store.state import State


def map_manual_edits_by_service(state: State, stack: str) -> dict[str, list[str]]:
    """Return, by service, the manual edits that the next deploy of the stack's files would revert.

    Items look like ``secrets.password`` or ``volumes.data``.
    """
    if (rendering := find_rendering(state, stack)) is None:
        return {}
    # Skip services whose update failed, because that explains an older version without a manual edit.
    outdated = {each.service for each in rendering.unapplied if each.kind == "update"}
    edited: dict[str, list[str]] = {}
    for service in sorted(rendering.apps.keys() - outdated):
        for table, name, version in sorted(set(_list_used_secret_config_versions(state, stack, service))):
            if getattr(rendering.source, FIELDS[table]).get(name, version) != version:
                edited.setdefault(service, []).append(f"{FIELDS[table]}.{name}")
    for name in _list_volumes_with_policy_drift(state, stack, rendering):
        for service, spec in rendering.apps.items():
            if any(mount.name == name for mount in spec.all_volume_mounts):
                edited.setdefault(service, []).append(f"volumes.{name}")
    return edited


def renumber_restored_versions(state: State, stack: str, saved: StackContents) -> Rendering | None:
    """Return a backup's rendered specs, with secret and config versions renumbered to match the restored objects."""
    if (rendering := saved.rendering) is None:
        return None
    source = rendering.source
    numbers = {table: dict.fromkeys(getattr(source, field), 0) for table, field in FIELDS.items()}
    for service, spec in saved.apps.items():
        for table, name, version in _list_used_secret_config_versions(state, stack, service):
            own = getattr(source, FIELDS[table]).get(name)
            if any((each.name, each.used_version) == (name, own) for each in list_secret_or_config_mounts(spec, table)):
                numbers[table][name] = version
    return replace(rendering, source=replace(source, **{field: numbers[table] for table, field in FIELDS.items()}))


def _list_volumes_with_policy_drift(state: State, stack: str, rendering: Rendering) -> Iterator[str]:
    """Yield the volumes whose policy differs from the stack's files.

    Moving such a volume into the storage pool restarts its services.
    """
    for name, request in sorted(rendering.source.volume_policies.items()):
        volume = find_row_by_name(state, "volumes", stack, name)
        if volume is not None and volume.type == "local" and not volume.snapshot:
            present = find_replication_policy(state, volume.name)
            if request.apply_to(present) != present:
                yield name


def _list_used_secret_config_versions(state: State, stack: str, service: str) -> Iterator[tuple[str, str, int]]:
    """Yield (table, name, version) for each secret and config file that an app uses, or is about to use."""
    if (app := find_row_by_name(state, "apps", stack, service)) is None:
        return
    spec = find_target_spec(state, app)
    for table in FIELDS:
        for mount in list_secret_or_config_mounts(spec, table):
            if (
                not mount.has_fixed_version
                and mount.on_change != "none"
                and (row := getattr(state, table).get(mount.name))
            ):
                is_newest = mount.follows or has_pending_version(state, app, table, mount)
                yield (
                    table,
                    strip_namespace(mount.name),
                    row.version if is_newest else mount.used_version or row.version,
                )
