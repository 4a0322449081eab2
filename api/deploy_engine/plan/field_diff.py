"""Builds the human-readable, field-level diff of a deploy plan, with secret values redacted."""

from collections.abc import Collection, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from api.deploy_engine.plan.changes import PlannedChange
from api.views.differences import FieldChange, diff_file_contents, diff_struct_values
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.anonymous_volume import upgrade_legacy_volumes
from consensus.model.app_spec import AppSpec
from consensus.model.config_file import ConfigFile
from consensus.model.image_and_env_validation import HIDDEN
from consensus.model.namespace import strip_namespace
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.store.state import State

_MIN_REDACTED_LENGTH = 8
"""Shorter secret values are not redacted inside other text, because they could match by chance."""


class PlanFieldDiffer:
    """Computes the field-level changes of one plan.

    Args:
        renewed: the secrets and config files that get a new version, as (table, name).
        files: the desired contents of config files by name, or None if the user may not read config files.
        secret_values: the values to redact from all fields. Helm charts, for example, repeat passwords in variables and
            config files.
    """

    def __init__(
        self,
        state: State,
        renewed: Collection[tuple[str, str]],
        files: Mapping[str, bytes] | None,
        secret_values: Collection[str],
    ) -> None:
        self._state = state
        self._renewed = renewed
        self._files = files
        self._secret_values = frozenset(secret_values)
        parts = {part for value in secret_values for part in (value, *value.splitlines())}
        # A file's changed lines may contain only part of a value, and JSON contains it in escaped form.
        parts |= {msgspec.json.encode(part).decode()[1:-1] for part in parts}
        self._secret_parts = sorted(
            (part for part in parts if len(part) >= _MIN_REDACTED_LENGTH), key=len, reverse=True
        )

    def list_changed_fields(self, planned: PlannedChange) -> list[FieldChange]:
        """Return the changed fields of an updated object, or an empty list for any other change."""
        changes = self._compare(planned) if planned.verb == "update" else ()
        return [
            replace(each, old=self._redact_secrets(each.old), new=self._redact_secrets(each.new)).truncate_values()
            for each in changes
        ]

    def _compare(self, planned: PlannedChange) -> Iterator[FieldChange]:
        before, after = planned.before, planned.after
        if isinstance(before, WorkloadSpec) and isinstance(after, WorkloadSpec):
            yield from _compare_specs(to_user_facing_spec(self._state, before), after)
            if isinstance(before, AppSpec) and planned.spec is not None:
                yield from self._diff_secret_and_config_versions(before, after)
        elif isinstance(before, ConfigFile) and self._files is not None:
            yield from diff_file_contents(
                self._read_config_content(before.name, before.version), self._files[planned.name]
            )
        elif planned.kind in ("secret", "config-file", "certificate"):
            yield FieldChange("value", HIDDEN, HIDDEN)
        else:
            yield from diff_struct_values(before, after)

    def _diff_secret_and_config_versions(self, before: AppSpec, after: WorkloadSpec) -> Iterator[FieldChange]:
        """Yield a change for each secret and config file of which the app gets a different version."""
        for table, field in secret_and_config_usage.FIELDS.items():
            kept = {
                mount.name
                for mount in secret_and_config_usage.list_secret_or_config_mounts(after, table)
                if mount.version is None
            }
            pins = {
                mount.name: mount.pinned
                for mount in secret_and_config_usage.list_secret_or_config_mounts(before, table)
                if mount.pinned
            }
            for key, pinned in pins.items():
                name, row = strip_namespace(key), getattr(self._state, table).get(key)
                if row is None or name not in kept:
                    continue
                is_renewed = (table, name) in self._renewed
                if (version := row.version + is_renewed) != pinned:
                    yield FieldChange(f"{field}[{name}]", f"version {pinned}", f"version {version}")
                # After a rollback, the app has an older version, so it sees a different diff than the config file
                # itself.
                if table == "config_files" and pinned != row.version and self._files is not None:
                    new = self._files[name] if is_renewed else self._read_config_content(key, row.version)
                    for change in diff_file_contents(self._read_config_content(key, pinned), new):
                        yield replace(change, field=f"{field}[{name}], {change.field}")

    def _read_config_content(self, key: str, version: int) -> bytes:
        return self._state.config_versions[make_version_row_key(key, version)].content

    def _redact_secrets(self, text: str | None) -> str | None:
        if not text:
            return text
        if text in self._secret_values:
            return HIDDEN
        for part in self._secret_parts:
            text = text.replace(part, HIDDEN)
        return text


def _compare_specs(before: WorkloadSpec, after: WorkloadSpec) -> Iterator[FieldChange]:
    """Yield the differences between two specs, ignoring the fields that the cluster fills in."""
    if isinstance(before, AppSpec) and isinstance(after, AppSpec):
        before, after = (
            upgrade_legacy_volumes(before),
            upgrade_legacy_volumes(replace(after, replicas=before.replicas) if after.is_global else after),
        )
    for change in diff_struct_values(before, after):
        last = change.field.rpartition(".")[2]
        if last != "image_architectures" and (last != "image_digest" or (change.old and change.new)):
            yield change
