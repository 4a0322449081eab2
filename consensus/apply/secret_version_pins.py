"""Pins the versions of secrets and config files that an app revision uses.

If a spec names no version, each deployment picks the newest one and stores it in the revision, as it does with image
digests. So replicas that start later get the same values, and a rollback restores the earlier ones.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import Refusal, invalid
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.rollouts.secret_and_config_rollouts import follows_newest_version
from consensus.store.state import State

_RESOURCE_TYPES: Mapping[str, str] = {"secrets": "secret", "config_files": "config file"}


def check_secrets_and_configs_exist(draft: Draft, spec: WorkloadSpec) -> Refusal | None:
    """Return a refusal if `spec` uses a secret, a config file or a version that does not exist."""
    for table, noun in _RESOURCE_TYPES.items():
        for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table):
            what = f"{secret_and_config_usage.FIELDS[table]}: {noun} {strip_namespace(mount.name)!r}"
            row, version = getattr(draft.state, table).get(mount.name), mount.used_version
            if row is None:
                return invalid(f"{what} does not exist in namespace {spec.namespace!r}")
            if version and version not in row.versions:
                return invalid(f"{what} has no version {version}; there are: {', '.join(map(str, row.versions))}")
    return None


def find_newest_versions(state: State, spec: WorkloadSpec, *, by_user: bool = True) -> dict[str, int]:
    """Return the newest version of each secret and config file that `spec` mounts without naming a version.

    Keys look like ``secrets/db-password``. Mounts with `on_change` set to none are included only if a user started the
    deployment (`by_user`).
    """
    return {
        f"{table}/{mount.name}": getattr(state, table)[mount.name].version
        for table in _RESOURCE_TYPES
        for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
        if follows_newest_version(state, table, mount) and (by_user or mount.on_change != "none")
    }


def pin_versions[W: WorkloadSpec](
    spec: W, versions: Mapping[str, int], *, renew: bool = False, by_user: bool = True
) -> W:
    """Return `spec` with its secrets and config files pinned to `versions`.

    `versions` comes from `find_newest_versions`. Existing pins stay unless `renew` is true.
    """

    def pin(table: str, mount: DataMount) -> DataMount:
        version = versions.get(f"{table}/{mount.name}", 0)
        if 0 < mount.skipped < version:
            return replace(mount, version=None, skipped=0, pinned=version)
        renewed = renew and (by_user or mount.on_change != "none")
        return replace(mount, pinned=version) if version and (renewed or not mount.pinned) else mount

    return secret_and_config_usage.transform_secret_and_config_mounts(spec, pin) if versions else spec


def unpin_live_updated_mounts[W: WorkloadSpec](spec: W) -> W:
    """Return `spec` without the pins of mounts that are updated in running containers.

    A change of those versions does not require new replicas.
    """
    return secret_and_config_usage.transform_secret_and_config_mounts(
        spec, lambda _, mount: replace(mount, pinned=0) if mount.follows else mount
    )
