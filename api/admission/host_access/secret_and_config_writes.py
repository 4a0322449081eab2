"""Authorizes writes to secrets and config files: the user must be allowed to change everything that reads them."""

from collections.abc import Iterator

from api.admission.host_access.indirect_changes import authorise_indirect_change
from api.admission.host_access.privileged_containers import (
    PERMISSION,
    RequestAuthor,
    authorise_node_access,
    authorise_workload_control,
)
from api.admission.host_access.privileged_inputs import authorise_pipeline_input
from api.http.errors import PermissionDenied
from consensus import commands
from consensus.authorization.access import Access, RequiredPermission
from consensus.model.app_spec import STACK_LABEL
from consensus.model.catalog_source import TEMPLATE_SECRET
from consensus.model.namespace import strip_namespace
from consensus.model.secret import RELEASE_PREFIX, Secret
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata
from consensus.model.secret_references import VARIABLES_SECRET
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.security.delegates import has_node_privileges
from consensus.queries.stacks.stack_drift import list_stack_objects
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State

STACK_RECORDS = (STACK_LABEL, TEMPLATE_SECRET, VARIABLES_SECRET, SETTINGS_SECRET)
"""The secrets that store a stack's definition, from which it is redeployed."""


def check_secret_or_config_creation(
    state: State, author: RequestAuthor, command: commands.CreateSecret | commands.CreateConfigFile
) -> None:
    """Authorize creating a secret or config file, which settings and earlier revisions may already refer to."""
    _authorise_value_change(state, author, command.row, "name")


def check_secret_update(state: State, author: RequestAuthor, command: commands.UpdateSecret) -> None:
    _authorise_version_approval(author, command.approve)
    if (row := state.secrets.get(command.name)) is None:
        return
    if command.value is not None:
        _authorise_value_change(state, author, row, "value")
        return
    if command.labels not in (None, row.labels):
        _authorise_deploy_record_write(state, author, row, "labels")
    if command.host not in (None, row.host):
        # The next pull would send the stored password to the new host, so this requires read access.
        author.identity.authorise_in_namespace(RequiredPermission(Access.VIEW, "secrets:read"), row.namespace)


def check_config_file_update(state: State, author: RequestAuthor, command: commands.UpdateConfigFile) -> None:
    _authorise_version_approval(author, command.approve)
    if command.content is not None and (row := state.config_files.get(command.name)) is not None:
        _authorise_value_change(state, author, row, "content")


def check_secret_or_config_deletion(
    state: State, author: RequestAuthor, command: commands.DeleteSecret | commands.DeleteConfigFile
) -> None:
    """Authorize deleting a secret or config file that cluster-wide settings or a stack's definition may still use."""
    row = (state.secrets if isinstance(command, commands.DeleteSecret) else state.config_files).get(command.name)
    if row is not None:
        _authorise_referring_settings(state, author, row, "name")
        _authorise_stack_secret_write(state, author, row, "name")


def _authorise_version_approval(author: RequestAuthor, version: int | None) -> None:
    if version is not None and not author.may_grant_node_access:
        raise PermissionDenied(f"approve: this needs permission {PERMISSION}")


def _get_table_name(row: SecretOrConfigMetadata) -> str:
    return "secrets" if isinstance(row, Secret) else "config_files"


def _authorise_value_change(state: State, author: RequestAuthor, row: SecretOrConfigMetadata, field: str) -> None:
    if not (author.may_grant_node_access and author.reach.everywhere):
        _authorise_consuming_workloads(state, author, row, field)
    _authorise_referring_settings(state, author, row, field)
    if isinstance(row, Secret):
        _authorise_deploy_record_write(state, author, row, field)
        for name in state.find(secondary_indexes.PIPELINES_BY_SECRET, (row.namespace, strip_namespace(row.name))):
            authorise_pipeline_input(state, author, state.pipelines[name], field)


def _authorise_consuming_workloads(
    state: State, author: RequestAuthor, row: SecretOrConfigMetadata, field: str
) -> None:
    """Require permission to control each app and job that uses the secret or config file.

    Writing it amounts to controlling them: a mounted file or variable can be a script or name a library to load, and a
    route's password grants access.
    """
    table, name = _get_table_name(row), strip_namespace(row.name)
    key = find_or_make_row_key(make_namespace_lookup(state, table), row.namespace, name)

    def is_mounted(spec: WorkloadSpec) -> bool:
        # A deleted and re-created secret or file can give a pinned version a different value.
        mounts = (
            each
            for each in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
            if each.version not in row.versions
        )
        return any(strip_namespace(each.name) == name for each in mounts)

    for user in secret_and_config_usage.list_users(state, table, key):
        if (workload := state.apps.get(user) or state.jobs.get(user)) is not None and is_mounted(workload.spec):
            authorise_workload_control(state, author, workload.spec, field)
            authorise_indirect_change(state, author, workload.spec, field)
    for spec in _list_consuming_specs(state, table, key, row.namespace):
        if is_mounted(spec) or (
            table == "secrets" and name in map(strip_namespace, secret_and_config_usage.list_basic_auth_secrets(spec))
        ):
            authorise_node_access(state, author, spec, field)


def _list_consuming_specs(state: State, table: str, key: str, namespace: str) -> Iterator[WorkloadSpec]:
    """Yield the specs that may use a secret or config file now, after the running deploy, or after a rollback."""
    for owner, revision in state.find(secondary_indexes.SPECS_BY_DATA, (table, key)):
        app = state.apps.get(owner)
        # Once an app has given up its node access, its old revisions no longer restrict writes to its data.
        if app is not None and (app.rollout or has_node_privileges(state, app.spec)):
            yield state.specs[owner, revision]
    checkpoint, deploy = state.last_deploys.get(namespace), find_deploy_in_progress(state, namespace)
    for objects in (*([checkpoint.before] if checkpoint else []), *([deploy.objects] if deploy else [])):
        yield from filter(None, objects.apps.values())
        yield from filter(None, objects.jobs.values())


def _authorise_referring_settings(state: State, author: RequestAuthor, row: SecretOrConfigMetadata, field: str) -> None:
    for reader, resource in secret_and_config_usage.list_cluster_objects_referring_to(
        state, _get_table_name(row), row.namespace, strip_namespace(row.name)
    ):
        need = RequiredPermission(Access.ADMIN, f"{resource}:update")
        if author.identity.get_allowed_namespaces(need).nowhere:
            raise PermissionDenied(
                f"{field}: {reader} uses {'secret' if isinstance(row, Secret) else 'config file'}"
                f" {strip_namespace(row.name)!r},"
                f" so this needs permission {need.permission}, which role admin has"
            )


def _authorise_deploy_record_write(state: State, author: RequestAuthor, row: Secret, field: str) -> None:
    """Restrict direct writes to the secrets in which the server stores its records of deploys.

    A directly written record would bypass the checks of the deploy that it claims to come from.
    """
    name = strip_namespace(row.name)
    is_record = name in (STACK_LABEL, TEMPLATE_SECRET, SETTINGS_SECRET) or name.startswith(RELEASE_PREFIX)
    if is_record and not (author.writes_record or author.may_grant_node_access):
        raise PermissionDenied(
            f"{field}: deploys keep their records in secret {name!r}, so writing it directly needs permission"
            f" {PERMISSION}"
        )
    _authorise_stack_secret_write(state, author, row, field)


def _authorise_stack_secret_write(state: State, author: RequestAuthor, row: SecretOrConfigMetadata, field: str) -> None:
    if isinstance(row, Secret) and strip_namespace(row.name) in STACK_RECORDS and not author.writes_record:
        for _, spec in list_stack_objects(state, row.namespace):
            if isinstance(spec, WorkloadSpec):
                authorise_node_access(state, author, spec, field)
