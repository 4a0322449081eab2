"""The versions of secrets and configs that a revision uses.

Where a spec names no version, each deployment chooses the newest one and stores it in the revision, as the digests of
images are. So replicas that start later get the same values, and a rollback brings the earlier ones back.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.model.mounts import DataMount
from consensus.model.namespace import short
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import Refusal, invalid
from consensus.queries import data_uses
from consensus.queries.new_versions import takes_newest
from consensus.store.state import State

W = TypeVar("W", bound=WorkloadSpec)
_NOUNS: Mapping[str, str] = {"secrets": "secret", "config_files": "config file"}


def unknown_data(draft: Draft, spec: WorkloadSpec) -> Refusal | None:
    """A refusal if `spec` uses a secret, a config file or a version that does not exist."""
    for table, noun in _NOUNS.items():
        for mount in data_uses.list_data_mounts(spec, table):
            what = f"{data_uses.FIELDS[table]}: {noun} {short(mount.name)!r}"
            row, version = getattr(draft.state, table).get(mount.name), mount.used_version
            if row is None:
                return invalid(f"{what} does not exist in namespace {spec.namespace!r}")
            if version and version not in row.versions:
                return invalid(f"{what} has no version {version}; there are: {', '.join(map(str, row.versions))}")
    return None


def newest_versions(state: State, spec: WorkloadSpec, *, by_user: bool = True) -> dict[str, int]:
    """The newest versions of all that `spec` uses without naming a version, by resource: ``secrets/db-password``.

    With `on_change` none, only the deployments of users count.
    """
    return {
        f"{table}/{mount.name}": getattr(state, table)[mount.name].version
        for table in _NOUNS
        for mount in data_uses.list_data_mounts(spec, table)
        if takes_newest(state, table, mount) and (by_user or mount.on_change != "none")
    }


def pinned(spec: W, versions: Mapping[str, int], *, renew: bool = False, by_user: bool = True) -> W:
    """`spec` with `versions`, as `newest_versions` returns them. Pins that it already has stay, except with `renew`."""

    def pin(table: str, mount: DataMount) -> DataMount:
        version = versions.get(f"{table}/{mount.name}", 0)
        if 0 < mount.skipped < version:
            return replace(mount, version=None, skipped=0, pinned=version)
        renewed = renew and (by_user or mount.on_change != "none")
        return replace(mount, pinned=version) if version and (renewed or not mount.pinned) else mount

    return data_uses.map_data_mounts(spec, pin) if versions else spec


def without_live_pins(spec: W) -> W:
    """`spec` without the versions that running containers can change to. They do not tell replicas apart."""
    return data_uses.map_data_mounts(spec, lambda _, mount: replace(mount, pinned=0) if mount.follows else mount)
