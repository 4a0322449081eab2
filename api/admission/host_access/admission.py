"""Authorizes the node access that a command requests, before the API proposes the command.

Node access ("power") means settings such as `privileged` that amount to root on the node.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.admission.host_access import secret_and_config_writes
from api.admission.host_access.backup_dump_commands import authorise_backup_schedule_dump
from api.admission.host_access.field_rules import RestrictedValue, find_restricted_values
from api.admission.host_access.indirect_changes import authorise_indirect_change, reject_privileged_service_checks
from api.admission.host_access.privileged_containers import (
    RequestAuthor,
    authorise_privileged_change,
    authorise_process_engine_use,
    authorise_workload_control,
    format_field_path_list,
)
from api.admission.host_access.privileged_inputs import authorise_image_change, authorise_pipeline_input
from api.admission.host_access.replica_volume_quota import check_replica_volume_quota
from api.admission.host_access.value_checks import CheckContext
from api.http.errors import Conflict, PermissionDenied, translate_refusal
from consensus import commands
from consensus.apply import name_resolution
from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.log.feature_levels import OWNERS
from consensus.model.deployment import Change, Deployment, DeploymentStatus
from consensus.model.host_access import host_access
from consensus.model.image import image_fields
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline import Pipeline
from consensus.model.service import ServiceChange
from consensus.model.update_strategy import Strategy
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import Refusal
from consensus.queries.apps.dependencies import count_replicas_before_stop, is_app_stopped
from consensus.queries.namespace_authorization import list_touched, make_namespace_lookup
from consensus.queries.network.domains import get_domain_ports, has_domains
from consensus.queries.security.delegates import has_node_privileges
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


def authorise_command_host_access(state: State, author: RequestAuthor, command: commands.AnyCommand) -> None:
    """Check that the author may submit `command`, whose specs must already be valid.

    Raises:
        PermissionDenied: the command has a value that this user may not set.
        Conflict: the command has a value that nobody may set in that place.
    """
    if isinstance(command, commands.Batch):
        for part in command.commands:
            authorise_command_host_access(state, author, part)
        return
    check = CHECKS.get(type(command))
    # Skip other namespaces: the cluster rejects commands for them, and an error here would reveal their contents.
    if check is not None and _is_in_author_scope(state, author, command):
        check(state, author, command)


def _is_in_author_scope(state: State, author: RequestAuthor, command: commands.AnyCommand) -> bool:
    if author.reach.everywhere or all(map(author.reach.holds, list_touched(state, command))):
        return True
    # An unqualified name is also the key of a row in `default`, so resolve the names first, as the cluster will.
    draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("admission", 1))
    draft.reach = author.reach.namespaces
    named = name_resolution.resolve_names(draft, command)
    if isinstance(named, Refusal):
        raise translate_refusal(named)
    return all(map(author.reach.holds, list_touched(state, named)))


def authorise_restricted_values(
    state: State,
    author: RequestAuthor,
    namespace: str,
    value: Struct,
    before: Struct | None = None,
    *,
    prefix: str = "",
) -> None:
    """Authorize the restricted values that `value` adds to `before`. Raises PermissionDenied or Conflict."""
    tenant = state.find_tenant(namespace)
    hard = tenant if tenant is not None and tenant.isolation_level == "hard" else None
    if author.may_grant_node_access and hard is None:
        return
    scene = CheckContext(state, namespace, author.reach)
    added = list(find_restricted_values(value, scene, prefix))
    if added and before is not None:
        present = {finding.key for finding in find_restricted_values(before, scene, prefix)}
        added = [finding for finding in added if finding.key not in present]
    if added and not author.may_grant_node_access:
        raise PermissionDenied(_format_denial_message(added, author.missing_permission_text))
    if hard is not None and (
        paths := {each.path for each in added if each.is_power} - _list_cluster_checked_fields(value)
    ):
        raise Conflict(
            f"{format_field_path_list(sorted(paths))}: namespace {namespace!r} is in tenant {hard.id!r}, whose"
            " isolation_level hard"
            " does not allow access to nodes"
        )


def _list_cluster_checked_fields(value: Struct) -> set[str]:
    """Return the fields that the state machine itself rejects for tenants with hard isolation.

    They are left to the cluster, so that the audit log records the rejection.
    """
    if isinstance(value, WorkloadSpec):
        return set(host_access(value))
    return {"type"} if isinstance(value, Volume) else set()


def _format_denial_message(findings: Iterable[RestrictedValue], permission: str) -> str:
    by_reason: dict[str, list[str]] = {}
    for finding in findings:
        by_reason.setdefault(finding.reason, []).append(finding.path)
    return "; ".join(
        f"{format_field_path_list(paths)}: {reason}, so this needs permission {permission}"
        if reason
        else f"{format_field_path_list(paths)}: containers with access to their node need permission {permission}"
        for reason, paths in list(by_reason.items())[:3]
    )


def authorise_spec(
    state: State,
    author: RequestAuthor,
    spec: WorkloadSpec,
    before: WorkloadSpec | None,
    strategy: Strategy | None = None,
) -> None:
    """Authorize a new app or job, or a change to the stored spec `before`.

    `strategy` is the deployment's update strategy.
    """
    authorise_restricted_values(state, author, spec.namespace, spec, before)
    if before is not None:
        authorise_privileged_change(state, author, spec, before, strategy)
        spec = replace(spec, name=before.name)
    else:
        spec = replace(
            spec,
            name=find_or_make_row_key(
                make_namespace_lookup(state, "apps", "jobs"), spec.namespace, strip_namespace(spec.name)
            ),
        )
    # The app's own hooks also run in automatic deployments, for example after a secret gets a new version.
    has_hooks = any(each is not None and each.hooks for each in (strategy, getattr(spec, "update_strategy", None)))
    authorise_process_engine_use(state, author, spec, "command", has_hooks=has_hooks)
    reject_privileged_service_checks(state, author, spec, before)


# -- apps and jobs


def _check_workload_creation(
    state: State, author: RequestAuthor, command: commands.DeployApp | commands.CreateJob
) -> None:
    authorise_spec(state, author, command.spec, None)
    if isinstance(command, commands.DeployApp):
        check_replica_volume_quota(state, command.spec)


def _check_scale_volume_quota(state: State, author: RequestAuthor, command: commands.ScaleApp) -> None:
    if (app := state.apps.get(command.name)) is not None:
        check_replica_volume_quota(state, replace(app.spec, replicas=command.replicas))


def _check_app_start_volume_quota(state: State, author: RequestAuthor, command: commands.StartApp) -> None:
    if (app := state.apps.get(command.name)) is not None and is_app_stopped(state, app) and not app.spec.is_global:
        replicas = count_replicas_before_stop(state, app) or command.replicas
        check_replica_volume_quota(state, replace(app.spec, replicas=replicas))


def _check_job_update(state: State, author: RequestAuthor, command: commands.UpdateJob) -> None:
    job = state.jobs.get(command.spec.name)
    authorise_spec(state, author, command.spec, None if job is None else job.spec)


def _check_app_change(
    state: State, author: RequestAuthor, name: str, change: Change, strategy: Strategy | None
) -> None:
    app = state.apps.get(name)
    if app is None:
        if change.spec is not None:
            authorise_spec(state, author, change.spec, None)
        return
    spec = change.spec or replace(
        app.spec,
        **({} if change.image is None else image_fields(change)),
        env={**app.spec.env, **(change.environment or {})},
        labels={**app.spec.labels, **(change.labels or {})},
    )
    authorise_spec(state, author, spec, app.spec, strategy or spec.update_strategy)
    check_replica_volume_quota(state, spec if change.replicas is None else replace(spec, replicas=change.replicas))
    # A running deployment that gives the app node access may finish before this one is applied.
    running = state.find_active_deployment(app)
    for revision in running.new_revisions if running is not None and change.spec is None else ():
        coming = state.specs[name, revision]
        authorise_privileged_change(
            state, author, replace(coming, **image_fields(spec), env=spec.env), coming, strategy
        )


def _check_deployment_creation(state: State, author: RequestAuthor, command: commands.CreateDeployment) -> None:
    _check_app_change(state, author, command.app, command.change, command.strategy)


def _check_database_upgrade(state: State, author: RequestAuthor, command: commands.BeginMajorUpgrade) -> None:
    _check_app_change(state, author, command.app, Change(**image_fields(command.to)), None)


def _check_deployment_start(state: State, author: RequestAuthor, command: commands.ExecuteDeployment) -> None:
    """Authorize the start of a deployment. The app may have gained node access since the deployment was created."""
    deployment = state.deployments.get(command.deployment_id)
    if deployment is not None and deployment.status is DeploymentStatus.PENDING:
        _check_app_change(state, author, deployment.app, deployment.change, deployment.strategy)
        _reject_if_node_access_gained(state, deployment)


def _reject_if_node_access_gained(state: State, deployment: Deployment) -> None:
    """Raise Conflict if the app may have gained node access since the deployment was created.

    Deployments do not record their authors, so this also rejects deployments that an admin created.
    """
    app = state.apps.get(deployment.app)
    if app is None or not has_node_privileges(state, app.spec):
        return
    # A deployment from below feature level 9 has only its time.
    earlier = [entry.revision for entry in app.history if entry.created_at_s <= deployment.created_at_s]
    then = state.specs.get((app.name, deployment.revision_at_creation or max(earlier, default=0)))
    if then is None or not has_node_privileges(state, then):
        raise Conflict(
            f"{strip_namespace(app.name)!r} may have had no access to its node when this deployment was"
            " created, so other users"
            " may have written it: create it again if you trust it"
        )


def _check_rollback(state: State, author: RequestAuthor, command: commands.RollbackDeployment) -> None:
    deployment = state.deployments.get(command.deployment_id)
    if deployment is None or deployment.status is not DeploymentStatus.COMPLETED:
        return
    app, earlier = state.apps.get(deployment.app), state.specs.get((deployment.app, deployment.old_revision))
    if app is not None and earlier is not None:
        authorise_restricted_values(state, author, earlier.namespace, earlier, app.spec)
        authorise_privileged_change(state, author, earlier, app.spec)
        reject_privileged_service_checks(state, author, earlier, app.spec)


def _check_image_removal(state: State, author: RequestAuthor, command: commands.RemoveImageName) -> None:
    """Authorize removing a cluster image, after which its name refers to an image in a public registry."""
    authorise_image_change(state, author, command.namespace, command.image)


def _check_pipeline_creation(state: State, author: RequestAuthor, command: commands.CreatePipeline) -> None:
    _authorise_pipeline(state, author, command.row)


def _check_pipeline_update(state: State, author: RequestAuthor, command: commands.UpdatePipeline) -> None:
    if (known := state.pipelines.get(command.name)) is not None:
        _authorise_pipeline(state, author, replace(known, spec=command.spec))
        authorise_pipeline_input(state, author, known, "settings")


def _check_webhook_change(state: State, author: RequestAuthor, command: commands.SetPipelineHook) -> None:
    """Authorize a change to a pipeline's webhook.

    Anyone with the webhook's secret can start previews of any commit, and can make an app's pipeline build any commit.
    """
    known = state.pipelines.get(command.name)
    if known is not None and author.reach.holds(known.namespace):
        _authorise_previews(state, author, known)
        if known.spec.stack_config is None:
            authorise_pipeline_input(state, author, known, "webhook")


def _authorise_previews(state: State, author: RequestAuthor, pipeline: Pipeline) -> None:
    """Require cluster-wide deploy permission for previews below feature level 5.

    From level 5 on, previews that a tenant member configures count toward the tenant's quotas.
    """
    stack = pipeline.spec.stack_config
    has_previews = stack is not None and stack.previews is not None
    if has_previews and not author.reach.everywhere and state.feature_level < OWNERS:
        raise PermissionDenied(
            "stack_config.previews: each preview gets a new namespace with a quota of its own, so this needs the"
            " permission to deploy in all namespaces, which role operator has"
        )


def _authorise_pipeline(state: State, author: RequestAuthor, pipeline: Pipeline) -> None:
    authorise_restricted_values(state, author, pipeline.namespace, pipeline.spec)
    _authorise_previews(state, author, pipeline)
    app = state.apps.get(find_or_make_row_key(make_namespace_lookup(state, "apps"), pipeline.namespace, pipeline.app))
    if app is not None and pipeline.spec.deployment_config is not None:
        authorise_workload_control(state, author, app.spec, "deployment_config")


# -- volumes and services


def _check_volume_creation(state: State, author: RequestAuthor, command: commands.CreateVolume) -> None:
    authorise_restricted_values(state, author, command.volume.namespace, command.volume)


def _check_backup_schedule_write(
    state: State, author: RequestAuthor, command: commands.CreateBackupSchedule | commands.UpdateBackupSchedule
) -> None:
    """Authorize the creation or update of a backup schedule.

    An unchanged target is checked too, because other fields decide what is written to it and what is deleted.
    """
    authorise_restricted_values(
        state, author, make_namespace_lookup(state, "volumes")(command.spec.volume) or "", command.spec
    )
    authorise_backup_schedule_dump(state, author.identity, command.spec)
    known = state.backup_schedules.get(command.spec.name)
    if known is not None and isinstance(command, commands.UpdateBackupSchedule):
        authorise_backup_schedule_dump(state, author.identity, known.spec)


def _check_backup_trigger(state: State, author: RequestAuthor, command: commands.TriggerBackup) -> None:
    if (schedule := state.backup_schedules.get(command.name)) is not None:
        authorise_backup_schedule_dump(state, author.identity, schedule.spec)


def _check_service_write(
    state: State, author: RequestAuthor, command: commands.CreateService | commands.UpdateService
) -> None:
    known = state.services.get(command.name) if isinstance(command, commands.UpdateService) else None
    namespace = command.namespace if isinstance(command, commands.CreateService) else known.namespace if known else ""
    change, ports = ServiceChange(**command.get_changed_settings()), [] if known is None else known.ports
    before = ServiceChange(ports=ports, endpoints=None if known is None else known.endpoints)
    if known is not None and change.ports not in (None, ports):
        # The ports decide which ports of the endpoints can be reached, and from where, so check the endpoints again.
        change = replace(change, endpoints=known.endpoints if change.endpoints is None else change.endpoints)
        before = ServiceChange(ports=ports)
    for i, port in enumerate(change.ports or ()):
        is_answered = has_domains(state) and port.protocol == "tcp" and port.host_port in get_domain_ports(state)
        if is_answered and (known is None or (port.host_port, "tcp") not in known.host_ports):
            raise Conflict(
                f"ports[{i}].host_port: every node serves domains on port {port.host_port}; give an app a domain"
                " instead, or the service another port"
            )
    authorise_restricted_values(state, author, namespace, change, before)
    if known is None:
        return
    # Health checks run commands in the apps' containers, and ports publish whatever listens in them.
    changed = [name for name in ("health_check", "ports") if getattr(change, name) not in (None, getattr(known, name))]
    for name in sorted(state.apps_by_service.get(known.name, ())) if changed else ():
        authorise_workload_control(state, author, state.apps[name].spec, format_field_path_list(changed))
        if "health_check" in changed and change.health_check and change.health_check.command:
            authorise_indirect_change(state, author, state.apps[name].spec, "health_check")


def _allow_deploy_record(state: State, author: RequestAuthor, command: commands.AnyCommand) -> None:
    """Allow a command that only records a deploy. Its specs reach nodes through later commands, which are checked."""


CHECKS: Mapping[type[commands.Command], Callable[[State, RequestAuthor, Any], None]] = {
    commands.DeployApp: _check_workload_creation,
    commands.CreateJob: _check_workload_creation,
    commands.UpdateJob: _check_job_update,
    commands.ScaleApp: _check_scale_volume_quota,
    commands.StartApp: _check_app_start_volume_quota,
    commands.CreateDeployment: _check_deployment_creation,
    commands.BeginMajorUpgrade: _check_database_upgrade,
    commands.ExecuteDeployment: _check_deployment_start,
    commands.RollbackDeployment: _check_rollback,
    commands.CreateSecret: secret_and_config_writes.check_secret_or_config_creation,
    commands.UpdateSecret: secret_and_config_writes.check_secret_update,
    commands.DeleteSecret: secret_and_config_writes.check_secret_or_config_deletion,
    commands.CreateConfigFile: secret_and_config_writes.check_secret_or_config_creation,
    commands.UpdateConfigFile: secret_and_config_writes.check_config_file_update,
    commands.DeleteConfigFile: secret_and_config_writes.check_secret_or_config_deletion,
    commands.RemoveImageName: _check_image_removal,
    commands.CreatePipeline: _check_pipeline_creation,
    commands.UpdatePipeline: _check_pipeline_update,
    commands.SetPipelineHook: _check_webhook_change,
    commands.CreateVolume: _check_volume_creation,
    commands.CreateBackupSchedule: _check_backup_schedule_write,
    commands.UpdateBackupSchedule: _check_backup_schedule_write,
    commands.TriggerBackup: _check_backup_trigger,
    commands.CreateService: _check_service_write,
    commands.UpdateService: _check_service_write,
    commands.SetStackCheckpoint: _allow_deploy_record,
    commands.SetStackRendering: _allow_deploy_record,
    commands.BeginRestore: _allow_deploy_record,
    commands.FinishSwap: _allow_deploy_record,
    commands.BeginStackDeploy: _allow_deploy_record,
}
"""The check for each command that delivers specs to nodes. A test fails if such a command is missing here."""
