"""Updates a stack's settings when a client changes the variables in the stack's Git pipeline.

This requires no secrets permission, although the settings are stored in a secret.
"""

from msgspec.structs import replace

from api.deploy_engine.settings.store import (
    DESCRIPTION,
    SettingsStore,
    add_variables_to_pipeline_config,
    apply_pipeline_variable_changes,
    find_stack_pipeline_config,
    get_git_variables,
    has_non_pipeline_settings,
    limit_permissions_to_settings_author,
    open_settings_store,
    plan_settings_write,
)
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import Conflict
from api.resources.name_resolution import get_read_permission
from consensus.authorization.access import VIEW_ENV
from consensus.commands import AnyCommand, CreateSecret, UpdateSecret
from consensus.log.feature_levels import ONE_VARIABLE_STORE, STACK_SETTINGS
from consensus.model.app_spec import STACK_LABEL
from consensus.model.ownership import lowest_permission_level
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.secret import Secret
from consensus.model.stack_settings import SETTINGS_SECRET, PipelineVariableFields, StackSettings
from consensus.queries.backups.restores import find_restore_in_progress
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.security.version_authors import find_author_permission_level
from consensus.store.state import State


def add_stack_variables_to_pipeline(call: Call, stack: str, config: PipelineStack) -> PipelineStack:
    """Return a new pipeline's `config` with its stack's existing variables added. Raises `ApiError`."""
    if call.state.feature_level < STACK_SETTINGS or not call.reach.holds(stack) or stack in call.state.previews:
        return config
    stored = open_settings_store(call, stack).read_newest()
    shown = add_variables_to_pipeline_config(
        call.state,
        stack,
        config,
        apply_pipeline_variable_changes(stored, PipelineVariableFields(), get_git_variables(config)),
    )
    # The cluster rejects references to missing secrets.
    shown = replace(
        shown,
        secret_variables=shown.secret_variables | config.secret_variables,
        variables_secret=config.variables_secret or shown.variables_secret,
    )
    if shown == config or not (
        call.identity.get_allowed_namespaces(VIEW_ENV).holds(stack) or has_unified_variable_store(call)
    ):
        return config
    if shown.secrets != config.secrets:
        # Require the permission, because whoever chooses the repository could read the secrets through it.
        call.identity.authorise_in_namespace(get_read_permission("secrets"), stack)
    limit_permissions_to_settings_author(call, stack, stored)
    return shown


def has_unified_variable_store(call: Call) -> bool:
    return call.state.feature_level >= ONE_VARIABLE_STORE


async def propose_with_variables(call: Call, stack: str, command: AnyCommand, config: PipelineStack | None) -> None:
    """Propose a pipeline command atomically with a settings update that stores the variables of `config`.

    `config` is None when the pipeline is deleted; the stack then keeps its variables. Raises `ApiError`.
    """
    # The cluster refuses commands for other namespaces, and for the pipelines of previews.
    has_store = has_unified_variable_store(call) and call.reach.holds(stack) and stack not in call.state.previews
    write = _plan_settings_command(call, stack, config) if has_store else None
    if write is None:
        await call.propose(command)
        return
    call.writes_record = True
    await call.propose_atomically(command, write)


def _plan_settings_command(call: Call, stack: str, config: PipelineStack | None) -> CreateSecret | UpdateSecret | None:
    call.require_named_row_unchanged("secrets", stack, SETTINGS_SECRET)
    store, before = open_settings_store(call, stack), find_stack_pipeline_config(call.state, stack)
    settings = store.read_newest()
    if config is None:
        data = store.encode(settings) if store.lacks_pipeline_variables else None
    else:
        # A new pipeline shows all variables, except for those whose secrets were deleted.
        old = settings.git_variables if before is None else get_git_variables(before)
        data = store.encode_if_changed(apply_pipeline_variable_changes(settings, old, get_git_variables(config)))
        if data is not None and get_git_variables(config) != old:
            _refuse_if_settings_will_be_replaced(call.state, stack)
    return None if data is None else _make_settings_command(call, stack, store, settings, data)


def _refuse_if_settings_will_be_replaced(state: State, stack: str) -> None:
    """Raise `Conflict` if a restore or a queued rollback is about to overwrite the variables that a request stores."""
    restore, deploy = find_restore_in_progress(state, stack), find_deploy_in_progress(state, stack)
    if restore is not None and restore.contents is not None:
        raise Conflict(f"stack {stack!r} is being restored, which replaces its variables; repeat this afterwards")
    if deploy is not None and deploy.is_queued_rollback:
        raise Conflict(
            f"a rollback of stack {stack!r} is queued, and replaces its variables;"
            f" repeat this after `hivemind stack wait {stack}`"
        )


def _make_settings_command(
    call: Call, stack: str, store: SettingsStore, before: StackSettings, data: bytes
) -> CreateSecret | UpdateSecret:
    row, by, rights = store.row, call.identity.username, call.author.permission_level
    version = 1 if row is None else row.version + 1
    value = call.deps.secret_values.seal(data, stack, SETTINGS_SECRET, version)
    # Keep the lower of the authors' permissions, because this request does not approve what others have written.
    if (pipeline := find_stack_pipeline(call.state, stack)) is not None and not has_non_pipeline_settings(before):
        rights = lowest_permission_level(rights, pipeline.author_rights)
    if row is not None:
        rights = (
            lowest_permission_level(rights, find_author_permission_level(call.state, row))
            if has_non_pipeline_settings(before)
            else rights
        )
        return UpdateSecret(name=row.name, by=by, version=version, value=value, author_rights=rights)
    new = Secret(
        name=SETTINGS_SECRET,
        namespace=stack,
        description=DESCRIPTION,
        labels={STACK_LABEL: stack},
        created_at_s=call.now_s,
        created_by=by,
        updated_at_s=call.now_s,
        updated_by=by,
    )
    return CreateSecret(row=new, value=value, author_rights=rights)


def plan_secret_variable_removal(call: Call, stack: str) -> dict[str, Operation]:
    """Return the operation that removes secret-backed variables from the settings of a deleted Git stack.

    Nothing protects those secrets from deletion any more. Raises `ApiError`.
    """
    if not has_unified_variable_store(call) or stack in call.state.previews:
        return {}
    store = open_settings_store(call, stack)
    settings = store.read_newest()
    view = settings.git_variables
    data = store.encode_if_changed(
        apply_pipeline_variable_changes(settings, view, PipelineVariableFields(variables=view.variables))
    )
    if store.row is None or data is None:
        return {}
    rights = find_author_permission_level(call.state, store.row)
    return {
        "settings": replace(plan_settings_write(store, stack, data), author_rights=rights, permission="apps:delete")
    }
