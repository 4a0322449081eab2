"""Applies commands that create, update and delete versioned config files."""

from msgspec.structs import replace

from consensus.apply import secret_config_versions
from consensus.apply.draft import Draft
from consensus.commands import CreateConfigFile, DeleteConfigFile, UpdateConfigFile
from consensus.model.config_file import ConfigVersion
from consensus.model.event import EventType
from consensus.model.namespace import format_for_url
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.outcomes import AnyOutcome, Done, conflict, not_found


def create(draft: Draft, command: CreateConfigFile) -> AnyOutcome:
    row = command.row
    if row.name in draft.state.config_files:
        return conflict(
            f"config file {row.name!r} already exists; PUT /config-files/{format_for_url(row.name)} gives"
            " it new contents"
        )
    row = replace(row, versions=[], created_at_s=draft.time_s)
    row = secret_config_versions.add_version(
        draft, row, row.created_by, ConfigVersion, content=command.content, author_rights=command.author_rights
    )
    draft.put(row)
    secret_config_versions.emit_version_event(draft, EventType.CONFIG_FILE_CREATED, row)
    return Done()


def update(draft: Draft, command: UpdateConfigFile) -> AnyOutcome:
    row = draft.state.config_files.get(command.name)
    if row is None:
        return not_found("config file", command.name)
    if refusal := secret_config_versions.update_author_permissions(draft, row, command):
        return refusal
    changed = secret_config_versions.with_updated_fields(
        draft, row, command.by, description=command.description, labels=command.labels
    )
    newest = draft.state.config_versions[make_version_row_key(row.name, row.version)]
    if command.content not in (None, newest.content):
        changed = secret_config_versions.add_version(
            draft, changed, command.by, ConfigVersion, content=command.content, author_rights=command.author_rights
        )
    if changed is not row:
        draft.put(changed)
        secret_config_versions.emit_version_event(draft, EventType.CONFIG_FILE_UPDATED, changed)
    return Done()


def delete(draft: Draft, command: DeleteConfigFile) -> AnyOutcome:
    row = draft.state.config_files.get(command.name)
    if row is None:
        return not_found("config file", command.name)
    refusal = secret_config_versions.check_unused(draft, row, "config file")
    if refusal is None:
        secret_config_versions.emit_version_event(draft, EventType.CONFIG_FILE_DELETED, row)
        secret_config_versions.delete_with_versions(draft, row, ConfigVersion)
    return refusal or Done()
