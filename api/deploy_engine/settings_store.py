"""Reads and writes the settings of a stack.

The plain stack variables of a git stack are also the field `stack_config.variables` of its pipeline. That field wins,
and changes of settings write it, so the released routes and the settings share one value for each name.
"""

from __future__ import annotations

import base64
from collections.abc import Collection

import msgspec
from msgspec.structs import replace

from api.deploy_engine.database_specs import make_spec
from api.deploy_engine.secret_rows import find_secret, plan_write
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, Unavailable
from api.specs.stored_inputs import rely_on
from consensus.log.features import STACK_SETTINGS
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.ownership import AuthorRights
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.secret import SecretUnavailable
from consensus.model.stack_settings import (
    SETTINGS_SECRET,
    AddedDatabase,
    ServiceSettings,
    StackSettings,
    Variable,
    decode_settings,
    encode_settings,
)
from consensus.model.versions import MAX_BYTES
from consensus.queries.git_stacks import find_stack_pipeline
from consensus.store.state import State

DESCRIPTION = "The stack's settings"


def find_git_config(state: State, stack: str) -> PipelineStack | None:
    pipeline = find_stack_pipeline(state, stack)
    return None if pipeline is None else pipeline.spec.stack_config


def load_deployed(call: Call, stack: str, version: int = 0) -> StackSettings:
    """Return the settings as the newest deploy has stored them, or an earlier version. Raises ApiError."""
    row = find_secret(call.state, stack, SETTINGS_SECRET)
    if row is None:
        config = find_git_config(call.state, stack)
        given = {} if config is None else config.variables
        return StackSettings(
            variables={name: Variable(text) for name, text in given.items()}, first_git_variables=given
        )
    try:
        return decode_settings(call.deps.secret_values.open(call.state, row.name, version or row.version))
    except SecretUnavailable as error:
        raise Unavailable(str(error)) from None
    except msgspec.DecodeError:
        raise Conflict(
            f"secret {stack}/{SETTINGS_SECRET} does not contain the stack's settings; delete it, and set them again"
        ) from None


def load_settings(call: Call, stack: str) -> StackSettings:
    """Return the settings that the next deploy gets. Raises ApiError."""
    if call.state.feature_level < STACK_SETTINGS:
        return StackSettings()
    if (preview := call.state.previews.get(stack)) is not None and preview.has_namespace:
        return _select_for_preview(load_deployed(call, preview.stack))
    settings = load_deployed(call, stack)
    if (config := find_git_config(call.state, stack)) is None:
        return settings
    secret = {
        name: each
        for name, each in settings.variables.items()
        if each.is_secret and name not in config.secret_variables
    }
    return replace(settings, variables=secret | {name: Variable(text) for name, text in config.variables.items()})


def _select_for_preview(production: StackSettings) -> StackSettings:
    """A preview runs unreviewed code, so it gets none of production's variables, and no secret for a login.

    `adapt_to_preview` then replaces the domains and the volumes.
    """
    services = {
        name: ServiceSettings(
            routes=tuple(route for route in each.routes if route.basic_auth is None),
            resources=each.resources,
            spec=each.spec and _select_spec(each.spec, each.database),
            database=each.database,
        )
        for name, each in production.services.items()
    }
    return StackSettings(services=services).compact()


def _select_spec(spec: AppSpec, database: AddedDatabase | None) -> AppSpec:
    """A database gets a new password, because the preview's namespace has none."""
    if database is None:
        return replace(spec, env={}, secrets=[], configs=[])
    return make_spec(spec.name, database.engine, spec.image)


def rely_on_settings(call: Call, stack: str, settings: StackSettings, version: int = 0) -> None:
    """Limit the request to the permissions of the settings' author. Git variables have their pipeline's limits."""
    preview = call.state.previews.get(stack)
    home = preview.stack if preview is not None and preview.has_namespace else stack
    has_own_variables = settings.secret_variables if find_git_config(call.state, stack) else settings.variables
    if settings.services or has_own_variables:
        rely_on(call, find_secret(call.state, home, SETTINGS_SECRET), stack, version)


def plan_settings(
    call: Call, stack: str, settings: StackSettings, rights: AuthorRights | None = None
) -> dict[str, Operation]:
    """Return the operation that stores `settings`, by its title; none if they are stored. Raises ApiError.

    `rights`: see `RecordWrite`.
    """
    row, data = find_secret(call.state, stack, SETTINGS_SECRET), encode_settings(settings)
    if data == encode_settings(StackSettings() if row is None else load_deployed(call, stack)):
        return {}
    if len(data) > MAX_BYTES:
        raise InvalidRequest(
            f"the settings of a stack may have {MAX_BYTES // 1024} KiB in all; mount large values as secrets instead"
        )
    content = {"value": base64.b64encode(data).decode(), "encoding": "base64"}
    new = {"description": DESCRIPTION, "labels": {STACK_LABEL: stack}} if row is None else {}
    write = plan_write(row, stack, SETTINGS_SECRET, content | new)
    return {"settings": replace(write, author_rights=rights)}


def plan_git_variables(
    state: State, stack: str, settings: StackSettings, names: Collection[str]
) -> dict[str, Operation]:
    """Return the operation that gives the variables `names` of a git stack's pipeline their values in `settings`."""
    pipeline = find_stack_pipeline(state, stack)
    if pipeline is None or (config := pipeline.spec.stack_config) is None:
        return {}
    plain = {name: text for name, text in config.variables.items() if name not in names}
    changed = replace(
        config,
        variables=plain | {name: text for name, text in settings.plain_variables.items() if name in names},
        secret_variables={name: secret for name, secret in config.secret_variables.items() if name not in names},
    )
    if changed == config:
        return {}
    body = {**msgspec.to_builtins(pipeline.spec), "stack_config": msgspec.to_builtins(changed)}
    path = f"/cicd/pipelines/{stack}?namespace={stack}"
    return {f"pipeline {stack}": Operation("PUT", path, body | {"name": stack, "namespace": stack})}
