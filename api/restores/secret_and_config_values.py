"""Plans how a stack restore resets secrets and config files to their saved values.

The saved values are written as new versions, so nothing is lost.
"""

import base64
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.plan.changes import PlannedChange
from api.dispatch.batch import DeployMetadataWrite
from api.restores.contents import DecryptionDeps, read_plaintext_version
from consensus.log.feature_levels import STACK_STATES
from consensus.model.added_database import make_password_secret_name, sets_password_at_start
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import DataMount
from consensus.model.ownership import AuthorRights, lowest_permission_level
from consensus.model.secret import SecretUnavailable
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata
from consensus.model.stack_backup_contents import SavedData, SavedVersion, StackContents
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.state import State

_ROUTES = {
    "secrets": ("secret", "/security/secrets", "/security/secrets/create", "value"),
    "config_files": ("config-file", "/config-files", "/config-files", "content"),
}


class SecretAndConfigPlan:
    """The plan for restoring secrets and config files, whose operations are in `changes`.

    Each new version records an author's permission level. That is the lower of `rights` and the level of the saved
    version's author.
    """

    def __init__(self, keys: DecryptionDeps, state: State, contents: StackContents, rights: AuthorRights) -> None:
        self._keys, self._state, self._stack, self._rights = keys, state, contents.namespace, rights
        self._numbers: dict[tuple[str, str, int], int] = {}
        self._newest: dict[tuple[str, str], int] = {}
        # A backup taken during a password change has clients with a password that the server no longer accepts.
        self._passwords = {
            make_password_secret_name(spec.name)
            for spec in contents.workloads
            if isinstance(spec, AppSpec) and sets_password_at_start(spec)
        }
        self._mounted = {
            name
            for spec in contents.workloads
            for name in (
                *secret_and_config_usage.list_basic_auth_secrets(spec),
                *(each.name for each in secret_and_config_usage.list_secret_or_config_mounts(spec, "secrets")),
            )
        }
        self.warnings: list[str] = []
        self.changes = [
            change
            for table, rows in (("secrets", contents.secrets), ("config_files", contents.configs))
            for name, saved in rows.items()
            for change in self._plan_value_restore(table, name, saved)
        ]

    def renumber_mount_versions[W: WorkloadSpec](self, spec: W) -> W:
        """Return a saved spec with its mounts pointing to the version numbers that the restored values receive."""

        def change(table: str, mount: DataMount) -> DataMount:
            number = self._numbers.get((table, mount.name, mount.used_version))
            newest = self._newest.get((table, mount.name), 0)
            follows = number == newest or (table == "secrets" and mount.name in self._passwords)
            if number is None or (follows and not mount.has_fixed_version):
                return replace(mount, pinned=0, version=None, skipped=0)
            skips = number < newest and not mount.has_fixed_version and self._state.feature_level >= STACK_STATES
            return replace(mount, pinned=0, version=number, skipped=newest if skips else 0)

        return secret_and_config_usage.transform_secret_and_config_mounts(spec, change)

    def changes_mounted_value(self, spec: WorkloadSpec) -> bool:
        """Return whether `spec` mounts the newest version of a secret or config file that the plan writes."""
        written = {(each.kind, each.name) for each in self.changes}
        mounts = (
            (table, mount)
            for table in _ROUTES
            for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
        )
        return any(mount.version is None and (_ROUTES[table][0], mount.name) in written for table, mount in mounts)

    def _plan_value_restore(self, table: str, name: str, saved: SavedData) -> Iterator[PlannedChange]:
        row = find_row_by_name(self._state, table, self._stack, name)
        newest, value = (0, None) if row is None else (row.version, self._read_version_value(row, row.version))
        if value is not None and (reason := self._explain_why_not_restored(table, name, saved)):
            if value != saved.get_version_value():
                self.warnings.append(f"{_ROUTES[table][0]} {name} keeps its current value, because {reason}")
            return
        # Reuse only versions that are in use, since writing new versions may evict the unused ones.
        used = () if row is None else sorted(secret_and_config_usage.list_used_versions(self._state, table, row.name))
        known = {self._read_version_value(row, number): number for number in used if number in row.versions}
        for version in saved.versions:
            number = None if version is saved.versions[-1] else known.get(version.value)
            if number is None and version.value != value:
                yield self._plan_version_write(table, name, saved, version, exists=bool(newest))
                newest, value = newest + 1, version.value
            self._numbers[table, name, version.number] = number or newest
        self._newest[table, name] = newest

    def _explain_why_not_restored(self, table: str, name: str, saved: SavedData) -> str:
        """Explain why a secret or config file keeps its current value, or return "" if it is to be restored.

        Credentials for other systems are unrelated to the stack's data, and the old ones may have expired.
        """
        readers = [
            reader
            for reader, _ in secret_and_config_usage.list_cluster_objects_referring_to(
                self._state, table, self._stack, name
            )
        ]
        if table == "secrets" and name not in self._mounted:
            if saved.type == "registry":
                return "it holds registry credentials"
            readers += secret_and_config_usage.list_other_secret_consumers(
                self._state, find_row_by_name(self._state, table, self._stack, name).name
            )
        return f"{readers[0]} uses it" if readers else ""

    def _read_version_value(self, row: SecretOrConfigMetadata, number: int) -> bytes | None:
        """Return a version's value, or None if it cannot be decrypted, in which case the restore replaces it."""
        try:
            return read_plaintext_version(self._keys, self._state, row, number)
        except SecretUnavailable:
            return None

    def _plan_version_write(
        self, table: str, name: str, saved: SavedData, version: SavedVersion, *, exists: bool
    ) -> PlannedChange:
        kind, path, creation, field = _ROUTES[table]
        body: dict[str, Any] = {field: base64.b64encode(version.value).decode(), "encoding": "base64"}
        body |= {"description": saved.description, "labels": saved.labels}
        body |= {"host": saved.host, "username": saved.username} if table == "secrets" else {"allow_empty": True}
        rights, query = lowest_permission_level(version.author_rights, self._rights), f"?namespace={self._stack}"
        if exists:
            return PlannedChange(
                kind, name, "update", DeployMetadataWrite("PUT", f"{path}/{name}{query}", body, rights)
            )
        body |= {"name": name, "type": saved.type} if table == "secrets" else {"name": name}
        return PlannedChange(kind, name, "create", DeployMetadataWrite("POST", creation + query, body, rights))
