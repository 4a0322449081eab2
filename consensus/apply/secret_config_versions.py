"""Shared versioning logic for secrets and config files: retention, usage checks and access times."""

from typing import Any

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import UpdateConfigFile, UpdateSecret
from consensus.model.event import EventType
from consensus.model.ownership import lowest_permission_level
from consensus.model.secret import SecretAccess
from consensus.model.secret_and_config_versions import (
    KEPT_VERSIONS,
    SecretOrConfigMetadata,
    find_kubernetes_origin,
    make_version_row_key,
)
from consensus.model.task import Task
from consensus.outcomes import Refusal, conflict, invalid
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.security.version_authors import find_author_permission_level, get_secret_or_config_version
from consensus.store.tables import TABLE_OF


def add_version[V: SecretOrConfigMetadata](draft: Draft, row: V, by: str, version_type: type[Any], **content: Any) -> V:
    """Store a new version of type `version_type`, prune old unused versions, and return the updated `row`."""
    table, number = TABLE_OF[type(row)].name, row.version + 1 if row.versions else 1
    draft.put(
        version_type(
            id=make_version_row_key(row.name, number),
            number=number,
            created_at_s=draft.time_s,
            created_by=by,
            **content,
        )
    )
    numbers = [*row.versions, number]
    old = numbers[:-KEPT_VERSIONS]
    kept = secret_and_config_usage.list_used_versions(draft.state, table, row.name) if old else frozenset[int]()
    for unused in [each for each in old if each not in kept]:
        draft.delete(version_type, make_version_row_key(row.name, unused))
        numbers.remove(unused)
    return replace(row, versions=numbers, updated_at_s=draft.time_s, updated_by=by)


def with_updated_fields[V: SecretOrConfigMetadata](draft: Draft, row: V, by: str, **fields: Any) -> V:
    """Return `row` updated with the `fields` that are not None, or `row` itself if nothing changes."""
    given = {name: value for name, value in fields.items() if value not in (None, getattr(row, name))}
    return replace(row, **given, updated_at_s=draft.time_s, updated_by=by) if given else row


def update_author_permissions(
    draft: Draft, row: SecretOrConfigMetadata, command: UpdateSecret | UpdateConfigFile
) -> Refusal | None:
    """Update the author permissions recorded for an existing version, on approval or after a label change."""
    relabelled = row if command.labels is None else replace(row, labels=command.labels)
    if command.approve is not None:
        if command.approve not in row.versions:
            return invalid(f"approve: expected one of the versions {row.versions}, got {command.approve}")
        draft.put(replace(get_secret_or_config_version(draft.state, row, command.approve), author_rights="nodes"))
    elif command.author_rights and find_kubernetes_origin(relabelled) != find_kubernetes_origin(row):
        # The labels decide which Kubernetes object and key the value appears as, so changing them counts as authorship.
        rights = lowest_permission_level(command.author_rights, find_author_permission_level(draft.state, row))
        draft.put(replace(get_secret_or_config_version(draft.state, row), author_rights=rights))
    return None


def check_unused(draft: Draft, row: SecretOrConfigMetadata, noun: str) -> Refusal | None:
    """Return a refusal if anything uses `row`."""
    table = TABLE_OF[type(row)].name
    names = secret_and_config_usage.list_users(draft.state, table, row.name)
    if table == "secrets":
        names += secret_and_config_usage.list_other_secret_consumers(draft.state, row.name)
    if not names:
        return None
    more = f" and {len(names) - 5} more" if len(names) > 5 else ""
    return conflict(f"{noun} {row.name!r} is used by {', '.join(names[:5])}{more}")


def delete_with_versions(draft: Draft, row: SecretOrConfigMetadata, version_type: type[Any]) -> None:
    """Delete `row` and all its versions."""
    for number in row.versions:
        draft.delete(version_type, make_version_row_key(row.name, number))
    draft.delete(type(row), row.name)


def emit_version_event(draft: Draft, event_type: EventType, row: SecretOrConfigMetadata) -> None:
    draft.emit_event(event_type, [f"{TABLE_OF[type(row)].kind}/{row.name}"], name=row.name, version=row.version)


def record_secret_access(draft: Draft, task: Task) -> None:
    """Record the access time of each secret that a newly started container mounts."""
    if not draft.state.secrets:
        return
    for mount in secret_and_config_usage.list_secret_or_config_mounts(draft.state.resolve_task_spec(task), "secrets"):
        if mount.name in draft.state.secrets:
            draft.put(SecretAccess(secret=mount.name, at_s=draft.time_s))
