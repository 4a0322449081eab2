"""Applies commands that create, update and delete versioned secrets."""

from msgspec.structs import replace

from consensus.apply import secret_config_versions
from consensus.apply.draft import Draft
from consensus.commands import CreateSecret, DeleteSecret, UpdateSecret
from consensus.model.event import EventType
from consensus.model.namespace import format_for_url
from consensus.model.ownership import AuthorRights
from consensus.model.secret import SealedValue, Secret, SecretAccess, SecretVersion
from consensus.outcomes import AnyOutcome, Done, conflict, invalid, not_found


def create(draft: Draft, command: CreateSecret) -> AnyOutcome:
    row = command.row
    if row.name in draft.state.secrets:
        return conflict(
            f"secret {row.name!r} already exists; PUT /security/secrets/{format_for_url(row.name)} gives it a new value"
        )
    row = replace(row, versions=[], created_at_s=draft.time_s)
    row = _add_secret_version(draft, row, row.created_by, command.value, command.author_rights)
    draft.put(row)
    secret_config_versions.emit_version_event(draft, EventType.SECRET_CREATED, row)
    return Done()


def _add_secret_version(draft: Draft, row: Secret, by: str, value: SealedValue, rights: AuthorRights | None) -> Secret:
    if value.data_key.id not in draft.state.data_keys:
        draft.put(value.data_key)
    return secret_config_versions.add_version(
        draft,
        row,
        by,
        SecretVersion,
        sealed=value.sealed,
        data_key=value.data_key.id,
        author_rights=rights,
        created_index=draft.moment_index,
    )


def update(draft: Draft, command: UpdateSecret) -> AnyOutcome:
    row = draft.state.secrets.get(command.name)
    if row is None:
        return not_found("secret", command.name)
    for name in ("host", "username"):
        if getattr(command, name) is not None and row.type != "registry":
            return invalid(f"{name}: only secrets of type registry have it, and {row.name!r} is of type {row.type}")
    if command.value is not None and command.version != row.version + 1:
        return conflict(f"secret {row.name!r} got another value meanwhile: try again")
    if refusal := secret_config_versions.update_author_permissions(draft, row, command):
        return refusal
    changed = secret_config_versions.with_updated_fields(
        draft,
        row,
        command.by,
        description=command.description,
        labels=command.labels,
        host=command.host,
        username=command.username,
    )
    if command.value is not None:
        changed = _add_secret_version(draft, changed, command.by, command.value, command.author_rights)
    if changed is not row:
        draft.put(changed)
        secret_config_versions.emit_version_event(draft, EventType.SECRET_UPDATED, changed)
    return Done()


def delete(draft: Draft, command: DeleteSecret) -> AnyOutcome:
    row = draft.state.secrets.get(command.name)
    if row is None:
        return not_found("secret", command.name)
    refusal = secret_config_versions.check_unused(draft, row, "secret")
    if refusal is None:
        secret_config_versions.emit_version_event(draft, EventType.SECRET_DELETED, row)
        secret_config_versions.delete_with_versions(draft, row, SecretVersion)
        if row.name in draft.state.secret_accesses:
            draft.delete(SecretAccess, row.name)
    return refusal or Done()
