"""Reads and writes a stack's settings, which are stored in a secret and are the single source of its variables.

The fields `variables`, `secret_variables` and `variables_secret` of a Git stack's pipeline are a view of the settings:
every settings write updates them, and writing them changes the settings (`pipeline_variables`). Settings in the 0.7.0
format, which is still written below feature level 8, are completed from these fields when they are read.
"""

import base64
from collections.abc import Collection, Iterator
from contextlib import contextmanager

import msgspec
from msgspec.structs import asdict, replace

from api.deploy_engine.model.database_specs import make_database_app_spec
from api.deploy_engine.settings.legacy_variable_import import import_git_variables
from api.deploy_engine.settings.secret_rows import find_secret, plan_secret_write
from api.deploy_engine.settings.variable_secrets import find_referenced_secrets, resolve_secret_variables
from api.dispatch.batch import DeployMetadataWrite, Operation
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, Unavailable
from api.specs.stored_input_guard import limit_to_author_permissions
from consensus.log.feature_levels import ONE_VARIABLE_STORE, SECRET_REFERENCES, STACK_SETTINGS
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.ownership import AuthorRights
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.secret import SecretUnavailable
from consensus.model.secret_and_config_versions import MAX_BYTES
from consensus.model.spec_merge import SIDE_FIELDS
from consensus.model.spec_patch import PatchEntry
from consensus.model.stack_settings import (
    SETTINGS_SECRET,
    AddedDatabase,
    ImportedPipelineVariables,
    PipelineVariableFields,
    ServiceSettings,
    StackSettings,
    Variable,
    decode_settings,
    encode_settings,
)
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.store.state import State

DESCRIPTION = "The stack's settings"
_PRIVATE_FIELDS = ("env", "secrets", "configs")


def find_stack_pipeline_config(state: State, stack: str) -> PipelineStack | None:
    pipeline = find_stack_pipeline(state, stack)
    return None if pipeline is None else pipeline.spec.stack_config


def get_git_variables(config: PipelineStack) -> PipelineVariableFields:
    return PipelineVariableFields(**{name: getattr(config, name) for name in PipelineVariableFields.__struct_fields__})


def find_settings_namespace(state: State, stack: str) -> str:
    """Return the namespace that holds the stack's settings and their secrets. A preview uses its production stack's."""
    preview = state.previews.get(stack)
    return preview.stack if preview is not None and preview.has_namespace else stack


class SettingsStore:
    """The stored versions of one stack's settings, without the values of the secrets that they refer to.

    Raises:
        SecretUnavailable: this node cannot decrypt the settings.
        Conflict: the settings secret contains something else.
    """

    def __init__(self, state: State, open_secret: OpenSecret, stack: str) -> None:
        self._state, self._open_secret, self._stack = state, open_secret, stack
        self.row = find_secret(state, stack, SETTINGS_SECRET)
        self._version = 0 if self.row is None else self.row.version
        self._stored = self._decrypt_version(self._version) if self._version else StackSettings()
        self._import = self._stored.git_import
        if not self._stored.has_all_variables and (config := find_stack_pipeline_config(state, stack)) is not None:
            self._import = ImportedPipelineVariables(fields=get_git_variables(config), version=self._version)
            if self.row is None:
                self._stored = StackSettings(first_git_variables=config.variables)

    def _decrypt_version(self, version: int) -> StackSettings:
        assert self.row is not None
        return self._decode(self._open_secret(self._state, self.row.name, version))

    def _decode(self, data: bytes) -> StackSettings:
        try:
            return decode_settings(data)
        except msgspec.DecodeError:
            raise Conflict(
                f"secret {self._stack}/{SETTINGS_SECRET} does not contain the stack's settings; delete it, and set them"
                " again"
            ) from None

    def _add_legacy_git_variables(self, stored: StackSettings, *, is_newest: bool) -> StackSettings:
        if not stored.has_all_variables and self._import is not None:
            fields, former = self._import.fields, {} if is_newest else self._stored.former_secret_variables
            fields = replace(fields, secret_variables=former | fields.secret_variables)
            stored = import_git_variables(stored, fields, is_newest=is_newest)
        return replace(stored, has_all_variables=False, git_import=None, former_secret_variables={})

    def read_newest(self) -> StackSettings:
        return self._add_legacy_git_variables(self._stored, is_newest=True)

    def read(self, version: int) -> StackSettings:
        """Return the settings at `version`. Version 0 is for a deploy made before any settings were stored."""
        first = self._stored.first_git_variables
        stored = self._decrypt_version(version) if version else StackSettings(first_git_variables=first)
        if not version:
            stored = replace(stored, variables={name: Variable(text) for name, text in first.items()})
        # From level 8 on, deploys get the pipeline's variables without storing them.
        is_last = self._import is not None and self._import.version == version
        return self._add_legacy_git_variables(
            stored, is_newest=is_last and self._state.feature_level >= ONE_VARIABLE_STORE
        )

    def read_from_backup(self, data: bytes | None) -> StackSettings:
        """Decode the settings saved in a backup. `data` is None if the backup has none."""
        return self._add_legacy_git_variables(StackSettings() if data is None else self._decode(data), is_newest=False)

    def encode(self, settings: StackSettings) -> bytes:
        """Encode `settings` as the next version, in the format for the cluster's feature level."""
        former = self._stored.former_secret_variables
        settings = replace(
            settings, first_git_variables=self._stored.first_git_variables, former_secret_variables=former
        )
        if self._state.feature_level >= ONE_VARIABLE_STORE:
            return encode_settings(replace(settings, has_all_variables=True, git_import=self._import))
        variables = {name: each for name, each in settings.variables.items() if not each.secret}
        named = {} if self._import is None else self._import.fields.secret_variables
        removed = {name: each for name, each in named.items() if name not in settings.git_variables.secret_variables}
        return encode_settings(
            replace(settings, variables=variables, variables_secret=None, former_secret_variables=removed | former)
        )

    def encode_if_changed(self, settings: StackSettings) -> bytes | None:
        """Encode `settings` as the next stored version, or return None if they are unchanged.

        Raises `InvalidRequest` if too large.
        """
        data = self.encode(settings)
        if self._state.feature_level >= ONE_VARIABLE_STORE:
            present = self.encode(self.read_newest())
        else:
            present = encode_settings(StackSettings() if self.row is None else self._stored)
        if data == present:
            return None
        if len(data) > MAX_BYTES:
            raise InvalidRequest(
                f"the settings of a stack may have {MAX_BYTES // 1024} KiB in all; mount large values as secrets"
                " instead"
            )
        return data

    @property
    def lacks_pipeline_variables(self) -> bool:
        """Whether the newest version lacks variables that only the pipeline has."""
        return not self._stored.has_all_variables and self.read_newest().git_variables != self._stored.git_variables


@contextmanager
def translate_secret_unavailable() -> Iterator[None]:
    try:
        yield
    except SecretUnavailable as error:
        raise Unavailable(str(error)) from None


def open_settings_store(call: Call, stack: str) -> SettingsStore:
    """Open the stack's settings store. Raises `ApiError` if the settings cannot be read."""
    with translate_secret_unavailable():
        return SettingsStore(call.state, call.deps.secret_values.open, stack)


def load_own_settings(call: Call, stack: str, version: int = 0) -> StackSettings:
    """Return a version of the stack's own settings, by default the newest. Raises ApiError."""
    store = open_settings_store(call, stack)
    with translate_secret_unavailable():
        settings = store.read(version) if version and store.row is not None else store.read_newest()
        return resolve_secret_variables(call.state, call.deps.secret_values.open, stack, settings)


def load_initial_settings(call: Call, stack: str) -> StackSettings:
    """Return the settings of a deploy made before any settings were stored. Raises `ApiError`."""
    with translate_secret_unavailable():
        return resolve_secret_variables(
            call.state, call.deps.secret_values.open, stack, open_settings_store(call, stack).read(0)
        )


def load_settings_version(call: Call, stack: str, version: int) -> StackSettings | None:
    """Return the settings at `version`, or None if that version is no longer stored. Raises `ApiError`."""
    if not version:
        return load_initial_settings(call, stack)
    row = find_secret(call.state, stack, SETTINGS_SECRET)
    return load_own_settings(call, stack, version) if row is not None and version in row.versions else None


def load_settings_for_next_deploy(call: Call, stack: str) -> StackSettings:
    """Return the settings that the next deploy will use. Raises `ApiError`."""
    if call.state.feature_level < SECRET_REFERENCES:
        # At this feature level, only pipeline runs have variables, and they fill in the values themselves.
        return StackSettings()
    with translate_secret_unavailable():
        return read_settings_with_secret_values(call.state, call.deps.secret_values.open, stack)


def read_settings_with_secret_values(state: State, open_secret: OpenSecret, stack: str) -> StackSettings:
    """Return the settings of a stack or preview, including secret values. Raises `SecretUnavailable` or `Conflict`."""
    home, config = find_settings_namespace(state, stack), find_stack_pipeline_config(state, stack)
    has_store = state.feature_level >= STACK_SETTINGS
    settings = SettingsStore(state, open_secret, home).read_newest() if has_store else StackSettings()
    if home != stack:
        settings = _select_settings_for_preview(settings)
    if config is not None and (home != stack or not has_store):
        # The cluster derives the pipeline of a preview, with its variables, from production's `previews`.
        settings = apply_pipeline_variable_changes(settings, PipelineVariableFields(), get_git_variables(config))
    return resolve_secret_variables(state, open_secret, home, settings)


def apply_pipeline_variable_changes(
    settings: StackSettings, old: PipelineVariableFields, new: PipelineVariableFields
) -> StackSettings:
    """Return `settings` after the pipeline's variable fields changed from `old` to `new`.

    Variables that these fields do not show are kept.
    """
    removed = {*old.variables, *old.secret_variables}
    variables = {name: each for name, each in settings.variables.items() if name not in removed}
    variables |= {name: Variable(text) for name, text in new.variables.items()}
    variables |= {name: Variable("", is_secret=True, secret=secret) for name, secret in new.secret_variables.items()}
    for name in variables.keys() & settings.variables.keys():
        # Keep the flags, which the pipeline's fields do not show.
        before, after = settings.variables[name], variables[name]
        expands = before.expands and before.value == after.value and not after.is_secret
        variables[name] = replace(after, expands=expands, overrides_database=before.overrides_database)
    is_changed = new.variables_secret != old.variables_secret
    shared = new.variables_secret if is_changed else settings.variables_secret
    return replace(settings, variables=variables, variables_secret=shared)


def _select_settings_for_preview(production: StackSettings) -> StackSettings:
    """Return the subset of production's settings that a preview gets.

    A preview runs unreviewed code, so it gets none of production's variables and no login secrets. `adapt_to_preview`
    later replaces the domains and volumes.
    """
    services = {
        name: ServiceSettings(
            routes=tuple(route for route in each.routes if route.basic_auth is None),
            resources=each.resources,
            spec=each.spec and _strip_spec_for_preview(each.spec, each.database),
            database=each.database,
            extends=each.extends,
            patch=tuple(filter(None, map(_strip_patch_for_preview, each.patch))),
        )
        for name, each in production.services.items()
    }
    # The build secrets are only names, which the preview's own variables and databases fill.
    return StackSettings(services=services, build=production.build).without_empty_entries()


def _strip_patch_for_preview(entry: PatchEntry) -> PatchEntry | None:
    """Return a patch entry without variables, secrets and config files, also in sidecars, or None to drop it."""
    path, value = entry.path, entry.value
    if path[0] in SIDE_FIELDS and len(path) == 2 and value is not None:
        return replace(entry, value={key: each for key, each in value.items() if key not in _PRIVATE_FIELDS})
    field = path[2] if path[0] in SIDE_FIELDS and path[2:] else path[0]
    return None if field in _PRIVATE_FIELDS and value is not None else entry


def _strip_spec_for_preview(spec: AppSpec, database: AddedDatabase | None) -> AppSpec:
    """Return the spec of a settings-defined service for a preview, without production's variables and secrets.

    A database gets a new password, because the preview's namespace has none.
    """
    if database is None:
        return replace(spec, env={}, secrets=[], configs=[])
    return make_database_app_spec(spec.name, database.engine, spec.image)


def limit_permissions_to_settings_author(call: Call, stack: str, settings: StackSettings, version: int = 0) -> None:
    """Restrict the request to the permissions of the user who wrote the settings.

    For a Git stack's variables, the limits of its pipeline apply instead.

    Raises `Conflict` if the variables in `variables_secret` cannot be read, because they would otherwise become empty.
    """
    state, home = call.state, find_settings_namespace(call.state, stack)
    if error := settings.unreadable.get("variables_secret"):
        raise Conflict(f"variables_secret: {error}; store the stack's variables there, or an empty text for none")
    is_git = find_stack_pipeline_config(state, stack) is not None
    if has_non_pipeline_settings(settings) or (not is_git and settings.git_variables != PipelineVariableFields()):
        limit_to_author_permissions(call, find_secret(state, home, SETTINGS_SECRET), stack, version)
    for row in () if is_git else find_referenced_secrets(state, home, settings):
        limit_to_author_permissions(call, row, stack)


def has_non_pipeline_settings(settings: StackSettings) -> bool:
    """Return whether the settings contain anything besides the variables that a Git pipeline also lists."""
    has_secret = any(each.is_secret and not each.secret for each in settings.variables.values())
    return bool(settings.services or settings.build.digest or settings.build.discard_paths) or has_secret


def plan_settings_update(
    call: Call, stack: str, settings: StackSettings, rights: AuthorRights | None = None
) -> dict[str, Operation]:
    """Return the API operations that store `settings`, or {} if nothing changed. Raises `ApiError`.

    Each key is the operation's name in error messages. `rights` are the author's permissions to store; see
    `DeployMetadataWrite`.
    """
    store, operations = open_settings_store(call, stack), {}
    if call.identity.run is not None:
        # A pipeline run never writes variables, because they may have changed since it read them.
        newest = store.read_newest()
        settings = replace(settings, variables=newest.variables, variables_secret=newest.variables_secret)
    if (data := store.encode_if_changed(settings)) is not None:
        call.require_named_row_unchanged("secrets", stack, SETTINGS_SECRET)
        operations["settings"] = replace(plan_settings_write(store, stack, data), author_rights=rights)
    return operations | plan_pipeline_variable_sync(call.state, stack, settings)


def plan_settings_write(store: SettingsStore, stack: str, data: bytes) -> DeployMetadataWrite:
    content = {"value": base64.b64encode(data).decode(), "encoding": "base64"}
    new = {"description": DESCRIPTION, "labels": {STACK_LABEL: stack}} if store.row is None else {}
    return plan_secret_write(store.row, stack, SETTINGS_SECRET, content | new)


def add_variables_to_pipeline_config(
    state: State, stack: str, config: PipelineStack, settings: StackSettings, coming: Collection[str] = ()
) -> PipelineStack:
    """Return the pipeline `config` with the variables of `settings`.

    References to secrets are included only if the secret exists or is about to be created (`coming`).
    """

    def exists(name: str | None) -> bool:
        return name is not None and (name in coming or find_secret(state, stack, name) is not None)

    view = settings.git_variables
    named = {name: secret for name, secret in view.secret_variables.items() if exists(secret)}
    shared = view.variables_secret if exists(view.variables_secret) else None
    return replace(config, **asdict(replace(view, secret_variables=named, variables_secret=shared)))


def plan_pipeline_variable_sync(
    state: State, stack: str, settings: StackSettings, coming: Collection[str] = ()
) -> dict[str, Operation]:
    """Return the API operation that copies the variables of `settings` into the stack's pipeline, or {}.

    The key is the operation's name in error messages.
    """
    pipeline = find_stack_pipeline(state, stack)
    if pipeline is None or (config := pipeline.spec.stack_config) is None or pipeline.preview_of is not None:
        return {}
    if (shown := add_variables_to_pipeline_config(state, stack, config, settings, coming)) == config:
        return {}
    body = {**msgspec.to_builtins(replace(pipeline.spec, stack_config=shown)), "name": stack, "namespace": stack}
    return {f"pipeline {stack}": DeployMetadataWrite("PUT", f"/cicd/pipelines/{stack}?namespace={stack}", body)}
