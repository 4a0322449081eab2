"""Saves a stack's settings, including all its variables, in a recovery point, and restores them."""

from contextlib import suppress

from msgspec.structs import replace

from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.settings.rollback_merge import keep_discard_paths
from api.deploy_engine.settings.store import (
    DESCRIPTION,
    SettingsStore,
    find_stack_pipeline_config,
    open_settings_store,
    plan_pipeline_variable_sync,
)
from api.dispatch.call import Call
from api.http.errors import Conflict, Unavailable
from consensus.log.feature_levels import ONE_VARIABLE_STORE, STACK_SETTINGS
from consensus.model.app_spec import STACK_LABEL
from consensus.model.ownership import AuthorRights
from consensus.model.stack_backup_contents import SavedData, SavedVersion, StackContents
from consensus.model.stack_settings import SETTINGS_SECRET, StackSettings, encode_settings
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.store.state import State


def add_legacy_git_variables(
    state: State, open_secret: OpenSecret, contents: StackContents, version: int | None
) -> StackContents:
    """Add a git-deployed stack's variables to `contents` if version 0.7.0 stored them in the pipeline.

    The pipeline is not backed up.

    Version 0.7.0 did not keep these variables in the stack's settings. `version` is the version of the settings in
    `contents`, or None for the newest. Raises SecretUnavailable.
    """
    stack, saved = contents.namespace, contents.secrets.get(SETTINGS_SECRET)
    if state.feature_level < ONE_VARIABLE_STORE or stack in state.previews or _are_settings_omitted(contents):
        return contents
    # Damaged settings are saved as they are.
    with suppress(Conflict):
        store, pipeline = SettingsStore(state, open_secret, stack), find_stack_pipeline(state, stack)
        is_stored = version == 0 or (store.row is not None and version in store.row.versions)
        settings = store.read(version) if version is not None and is_stored else store.read_newest()
        if saved is not None or settings != StackSettings():
            rights = "namespaces" if pipeline is None else pipeline.author_rights
            return _set_settings_secret(contents, _encode_with_all_variables(settings), rights)
    return contents


def plan_settings_restore(call: Call, stack: str, contents: StackContents) -> tuple[StackContents, list[PlannedChange]]:
    """Return `contents` with the settings in the stack's current storage format, and any pipeline variable update.

    If no settings were saved, the current ones are removed, because the restored services lack them. Raises ApiError.
    """
    saved = contents.secrets.get(SETTINGS_SECRET)
    if call.state.feature_level < STACK_SETTINGS or _are_settings_omitted(contents):
        return contents, []
    try:
        store = open_settings_store(call, stack)
    except Conflict, Unavailable:
        # A restore is the way to repair damaged settings, so it must not depend on reading them.
        store = SettingsStore(call.state, lambda *_: encode_settings(StackSettings()), stack)
    if saved is None and store.row is None and find_stack_pipeline_config(call.state, stack) is None:
        return contents, []
    settings = store.read_from_backup(None if saved is None else saved.get_version_value())
    if store.row is not None:
        settings = keep_discard_paths(settings, store.read_newest())
    view = plan_pipeline_variable_sync(call.state, stack, settings, contents.secrets)
    if saved is not None or store.row is not None or view:
        contents = _set_settings_secret(contents, store.encode(settings), call.author.permission_level)
    return contents, [PlannedChange("pipeline", stack, "update", operation) for operation in view.values()]


def replace_saved_settings(contents: StackContents, settings: StackSettings, rights: AuthorRights) -> StackContents:
    """Return `contents` with its saved stack settings replaced by `settings`."""
    others = {name: each for name, each in contents.secrets.items() if name != SETTINGS_SECRET}
    return _set_settings_secret(replace(contents, secrets=others), _encode_with_all_variables(settings), rights)


def _encode_with_all_variables(settings: StackSettings) -> bytes:
    return encode_settings(replace(settings, has_all_variables=True))


def _are_settings_omitted(contents: StackContents) -> bool:
    return f"secret {SETTINGS_SECRET}" in contents.omitted


def _set_settings_secret(contents: StackContents, data: bytes, rights: AuthorRights) -> StackContents:
    """Return `contents` with `data` as the newest version of the settings.

    `rights` are the author's permissions to record if no settings were saved before.
    """
    if (saved := contents.secrets.get(SETTINGS_SECRET)) is None:
        labels = {STACK_LABEL: contents.namespace}
        saved = SavedData(versions=(SavedVersion(1, data, rights),), description=DESCRIPTION, labels=labels)
    else:
        saved = replace(saved, versions=(*saved.versions[:-1], replace(saved.versions[-1], value=data)))
    return replace(contents, secrets={**contents.secrets, SETTINGS_SECRET: saved})
