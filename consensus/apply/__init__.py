"""Command handlers of the state machine: pure functions `(draft, command) -> outcome`, by resource type.

A `Draft` is the next cluster state under construction. A handler rejects a command by returning a `Refusal`, and the
draft is then discarded. The messages of refusals, alerts, deployments and runs are part of the replicated state, so
nodes of all versions must produce the same text: wording.py keeps the released text of messages that were reworded.

draft.py           the next State, under construction while one command is applied

rows.py            generic create, update and delete, for resource types without special rules
access.py          roles, groups, and audit log notes
address.py         floating addresses
alert.py           alerts; alert_receiver.py: their receivers
app.py             apps: deploy, scale, restart, delete
backup.py          scheduled backups
backup_policy.py   the backup policy, and the backups of stacks
batch.py           atomic batches of commands
catalog_source.py  sources of the template catalog
certificate.py     TLS certificates
clock.py           corrects schedules and timestamps after a clock ran ahead
clone.py           isolated clones of stacks, and restore tests
cloud.py           cloud providers, and the machines that the cluster creates there; node_pool.py: node pools
cluster.py         cluster creation, and rotation of the cluster's own keys
cluster_image.py   images stored in the cluster
config_file.py     config files; secret.py: secrets; versions.py: their versions
data_pins.py       pins the versions of secrets and configs that a revision uses
deploy_point.py    snapshots of a whole stack before a deploy
deployment.py      deployments; rollout.py: their effects on the app; hook.py: their hooks
domain.py          health reports of routed domains, and their custom pages
unserved_domains.py  the alert about a stack's saved domains that nothing serves
encryption.py      encryption of the overlay network
global_app.py      apps with a replica on each node
http_route.py      domains and paths of apps
image_scan.py      results of image scans; image_update.py: new images of apps
rolled_back_images.py  the digests that an app was rolled back from
job.py             jobs; run.py: their runs
join_token.py      join tokens
login_provider.py  OpenID Connect providers, and the groups and tenants of their users
move.py            moves of running replicas
namespace.py       isolation between the objects of different namespaces
naming.py          resolves the names in a command to row keys
network_policy.py  network policies
node.py            nodes; subnets.py: their subnets in the overlay network
operation.py       registers long-running operations, and starts those that wait
legacy_conflicts.py  the conflict checks of older feature levels, before the operation conflict table
origin.py          checks a user command's preconditions and idempotency key, and audits it
ownership.py       assigns owners to objects on creation and when a user leaves
destinations.py    records who changed where an owned object sends data
pipeline.py        pipelines; pipeline_run.py: their runs
restore.py         restores of stacks; restore_swap.py: the step that replaces their objects and data
stack.py           checkpoints of stacks; stack_deploy.py: their deploys
stack_state.py     a stack's current deploy; git_commit.py: the commit that it reports
stack_objects.py   the objects that belong to a stack, and versioned copies of them
stack_rendering.py  a stack's source, and the rendered spec of each service
manual_changes.py  drift between running and rendered specs; edited_contents.py: drift of secrets and config files
stack_migrations.py  the migrations of a deploy, and their results
superseded_migrations.py  cancels pending migrations that a newer deploy does not have
stack_upgrade.py   migrates stack rows from feature level 6
adoption.py        takeover of a running Compose project by a deploy; adopted_volumes.py: its volumes
stack_rollouts.py  the rollouts and migrations that a change of a stack must wait for
preview.py         previews of pull requests
priority.py        priority classes
reboot.py          reboots of machines
response.py        the stored responses of requests with an Idempotency-Key
security_policy.py  security policies, and the images that they reject
service.py         services and their virtual addresses
setting.py         cluster-wide settings
task.py            tasks; slots.py: their replica slots in an app
tenant.py          tenants and their quotas
update_snapshot.py snapshots of volumes before updates
second_factor.py   two-factor authentication
user.py            users, API keys and revoked tokens
volume.py          volumes; anonymous_volume.py: anonymous volumes
data_transfer.py   copies files from a replica's container into new volumes
volume_data.py     replaces a volume's data; copy_record.py: tracks the copies of that data
volume_group.py    replicated volumes; volume_writer.py: their handovers and failovers
database.py        databases and their WAL streams; database_data.py: their restores and major upgrades
wording.py         the wording of refusals and stored alerts at each feature level
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from consensus import commands
from consensus.apply import (
    access,
    address,
    adoption,
    alert,
    alert_receiver,
    anonymous_volume,
    app,
    backup,
    backup_policy,
    batch,
    catalog_source,
    certificate,
    clock,
    clone,
    cloud,
    cluster,
    cluster_image,
    config_file,
    copy_record,
    data_transfer,
    database,
    database_data,
    deploy_point,
    deployment,
    domain,
    encryption,
    global_app,
    image_scan,
    image_update,
    job,
    join_token,
    login_provider,
    move,
    naming,
    network_policy,
    node,
    node_pool,
    operation,
    pipeline,
    pipeline_run,
    preview,
    priority,
    reboot,
    response,
    restore,
    restore_swap,
    rows,
    second_factor,
    secret,
    security_policy,
    service,
    setting,
    stack,
    stack_deploy,
    stack_rendering,
    subnets,
    task,
    tenant,
    user,
    volume,
    volume_data,
    volume_group,
    volume_writer,
)
from consensus.apply.draft import Draft
from consensus.commands.base import CreateRow, DeleteRow, UpdateRow
from consensus.outcomes import AnyOutcome, Refusal

_APPLY: dict[type[commands.Command], Callable[[Draft, Any], AnyOutcome]] = {
    commands.FoundCluster: cluster.bootstrap,
    commands.RotateJoinSecret: cluster.rotate_join_secret,
    commands.CreateJoinToken: join_token.create,
    commands.UseJoinToken: join_token.record_token_use,
    commands.CreateLoginProvider: login_provider.create,
    commands.UpdateLoginProvider: login_provider.update,
    commands.DeleteLoginProvider: login_provider.delete,
    commands.RecordProviderLogin: login_provider.record_login,
    commands.RotateTokenKey: cluster.rotate_token_key,
    commands.StepCaRotation: cluster.step_ca_rotation,
    commands.RotateMemberKey: cluster.rotate_member_key,
    commands.RaiseFeatureLevel: cluster.raise_feature_level,
    commands.AddNode: node.add,
    commands.StartNode: node.start,
    commands.SetNodeStatus: node.set_status,
    commands.SetMaintenance: node.set_maintenance,
    commands.LabelNode: node.label,
    commands.ChangeNodeLabels: node.change_labels,
    commands.RemoveNode: node.remove,
    commands.EncryptOverlay: encryption.encrypt,
    commands.ReportPorts: node.report_ports,
    commands.ReportPaths: node.report_paths,
    commands.ReportDevices: node.report_devices,
    commands.ReportFacts: node.report_facts,
    commands.ReportConditions: node.report_conditions,
    commands.EvacuateNode: node.evacuate,
    commands.MarkUnreachable: node.mark_unreachable,
    commands.ExtendOverlay: subnets.add_address_range,
    commands.ReportOverlay: subnets.report,
    commands.DeployApp: app.deploy,
    commands.ScaleApp: app.scale,
    commands.PlaceGlobalApp: global_app.place_replicas_on_nodes,
    commands.RestartApp: app.restart,
    commands.StopApp: app.stop,
    commands.StartApp: app.start,
    commands.DeleteApp: app.delete,
    commands.PlaceTasks: task.place,
    commands.CreateTasks: task.create,
    commands.RemoveTasks: task.remove,
    commands.RescheduleTasks: task.reschedule,
    commands.MoveTask: move.begin,
    commands.CancelMove: move.cancel,
    commands.ReportTasks: task.report,
    commands.CreateDeployment: deployment.create,
    commands.ExecuteDeployment: deployment.execute,
    commands.PromoteDeployment: deployment.promote,
    commands.RollbackDeployment: deployment.rollback,
    commands.DismissDeployment: deployment.dismiss,
    commands.AdvanceDeployment: deployment.advance,
    commands.EndStandby: deployment.end_standby,
    commands.CreateJob: job.create,
    commands.UpdateJob: job.update,
    commands.SuspendJob: job.suspend,
    commands.TriggerJob: job.trigger,
    commands.DeleteJob: job.delete,
    commands.ScheduleRun: job.schedule,
    commands.ReleaseJob: job.release,
    commands.AttemptRun: job.attempt,
    commands.EndRun: job.end,
    commands.ForgetRuns: job.forget_runs,
    commands.CreatePriorityClass: priority.create,
    commands.DeletePriorityClass: priority.delete,
    commands.CreateVolume: volume.create,
    commands.BindVolume: volume_data.bind,
    commands.SealMountOptions: volume.encrypt_mount_options,
    commands.ResetVolume: volume_data.reset,
    commands.RestoreKeptCopy: volume_data.restore_kept,
    commands.ClaimCopy: volume_data.claim,
    commands.DeleteKeptCopy: copy_record.delete_kept,
    commands.RecordUpdateSnapshot: deploy_point.record_snapshot,
    commands.RequestDeployPoint: deploy_point.request,
    commands.CloseDeployPoint: deploy_point.close_on_request,
    commands.CreateClone: clone.create,
    commands.RequestRestoreTests: clone.request_restore_tests,
    commands.BeginRestoreTest: clone.begin_restore_test,
    commands.EndRestoreTest: clone.end_restore_test,
    commands.DeleteTestClone: clone.delete_test,
    commands.RenewCopy: copy_record.renew,
    commands.ReportReversion: copy_record.report_reversion,
    commands.RewindSchedules: clock.rewind,
    commands.RewindTimes: clock.rewind_future_timestamps,
    commands.RewindWaits: clock.rewind_timeout_starts,
    commands.KeepForUndo: copy_record.keep_for_undo,
    commands.ReportComparisons: copy_record.record_failover_comparisons,
    commands.ExpireKeptCopy: copy_record.expire_kept_copy,
    commands.UndoVolume: database_data.undo,
    commands.ReportDatabase: database.report,
    commands.ForgetDatabase: database.delete_former_database,
    commands.OpenWalStream: database.open_stream,
    commands.ReportArchives: database.record_late_archives,
    commands.ConfirmWalStream: database.confirm_wal_stream,
    commands.UnconfirmWalStream: database.unconfirm_wal_stream,
    commands.RestoreDatabase: database_data.restore,
    commands.BeginMajorUpgrade: database_data.begin_upgrade,
    commands.PassUpgradeCheck: database_data.record_upgrade_check_passed,
    commands.AbortMajorUpgrade: database_data.abort_upgrade,
    commands.FinishMajorUpgrade: database_data.switch_to_converted_data,
    commands.CompleteMajorUpgrade: database_data.complete_upgrade,
    commands.EndDumpLoad: volume_data.end_dump_load,
    commands.BeginVerification: backup.begin_verification,
    commands.EndVerification: backup.end_verification,
    commands.SetBackupPolicy: backup_policy.set_policy,
    commands.UpdateBackupPolicy: backup_policy.update_policy,
    commands.DeleteBackupPolicy: backup_policy.delete_policy,
    commands.SetStackBackupSettings: backup_policy.set_stack_settings,
    commands.RequestStackBackups: backup_policy.request,
    commands.BeginStackBackup: backup_policy.begin_stack_backup,
    commands.EndStackBackup: backup_policy.end,
    commands.ForgetRecoveryPoint: backup_policy.forget_recovery_point,
    commands.MarkRepositoryExposed: backup_policy.mark_repository_exposed,
    commands.RecordBackupCheck: backup_policy.record_check,
    commands.RecordPointPresence: backup_policy.record_point_presence,
    commands.ForgetStackBackup: backup_policy.forget_stack,
    commands.RecordStateUpload: backup_policy.record_state_upload,
    commands.ReportCopies: copy_record.report,
    commands.DeleteVolume: volume.delete,
    commands.SetVolumePolicy: volume_group.set_policy,
    commands.BeginHandover: volume_writer.begin_handover,
    commands.CancelHandover: volume_writer.cancel_handover,
    commands.DelayHandover: volume_writer.record_handover_blocker,
    commands.PromoteCopy: volume_writer.request_manual_failover,
    commands.ArrangeGroups: volume_group.arrange,
    commands.BeginFailover: volume_writer.begin_failover,
    commands.CancelFailover: volume_writer.cancel_failover,
    commands.DelayFailover: volume_writer.record_failover_blocker,
    commands.FinishFailover: volume_writer.finish_failover,
    commands.CreateAddress: address.create,
    commands.AnnounceHolder: address.record_vrrp_holder,
    commands.AssignAddress: address.assign,
    commands.ReportPool: volume_group.record_storage_pool_report,
    commands.ReportMirror: volume_group.report_mirror,
    commands.ForgetMirrors: volume_group.confirm_mirror_deletions,
    commands.ReportFence: volume_group.report_fence,
    commands.ExtendLease: volume_group.extend_lease,
    commands.BoundLags: volume_group.record_lag_bounds,
    commands.NoteRoom: volume_group.record_capacity_problem,
    commands.SetInSync: volume_group.set_in_sync_mirrors,
    commands.AddReplica: volume_group.add_replica,
    commands.DelayReplica: volume_group.record_replica_blocker,
    commands.StopForHandover: volume_writer.stop_for_handover,
    commands.FinishHandover: volume_writer.finish_handover,
    commands.ClaimAnonymousVolumes: anonymous_volume.claim_for_container,
    commands.AdoptAnonymousVolumes: anonymous_volume.adopt,
    commands.EndVolumeAdoption: anonymous_volume.end_adoption,
    commands.FinishDataTransfer: data_transfer.finish,
    commands.CreateBackupSchedule: backup.create,
    commands.UpdateBackupSchedule: backup.update,
    commands.DeleteBackupSchedule: backup.delete,
    commands.TriggerBackup: backup.trigger,
    commands.BeginBackup: backup.begin,
    commands.EndBackup: backup.end,
    commands.CreateNetworkPolicy: network_policy.create,
    commands.UpdateNetworkPolicy: network_policy.update,
    commands.UpdateSecurityPolicy: security_policy.update,
    commands.DeleteSecurityPolicy: security_policy.delete,
    commands.RecordImageCheck: image_update.record_image_check,
    commands.DeployNewImages: image_update.deploy,
    commands.RecordImageScan: image_scan.store_scan_result,
    commands.CreateService: service.create,
    commands.UpdateService: service.update,
    commands.SetSetting: setting.set_setting,
    commands.ChangeSettings: setting.change,
    commands.UnsetSetting: setting.unset,
    commands.DeleteService: service.delete,
    commands.CreateUser: user.create,
    commands.UpdateUser: user.update,
    commands.DeleteUser: user.delete,
    commands.CreateApiKey: user.create_api_key,
    commands.DeleteApiKey: user.delete_api_key,
    commands.RevokeToken: user.revoke_token,
    commands.BeginSecondFactor: second_factor.begin,
    commands.ConfirmSecondFactor: second_factor.confirm_enrolment,
    commands.CountWrongCode: second_factor.count_wrong_code,
    commands.RemoveSecondFactor: second_factor.remove,
    commands.ReplaceRecoveryCodes: second_factor.replace_recovery_codes,
    commands.UseCode: second_factor.use_code,
    commands.MarkAuditExport: access.mark_audit_export,
    commands.CreateRole: access.create_role,
    commands.UpdateRole: access.update_role,
    commands.DeleteRole: access.delete_role,
    commands.CreateGroup: access.create_group,
    commands.UpdateGroup: access.update_group,
    commands.DeleteGroup: access.delete_group,
    commands.RecordAccess: access.record_notes_and_key_uses,
    commands.ClaimRequest: response.claim_idempotency_key,
    commands.StoreResponses: response.store,
    commands.PushImage: cluster_image.push,
    commands.RemoveImageName: cluster_image.untag_image,
    commands.ReportImageHolders: cluster_image.record_nodes_holding_image,
    commands.ForgetImages: cluster_image.forget,
    commands.RaiseAlert: alert.raise_alert,
    commands.ResolveAlert: alert.resolve,
    commands.AcknowledgeAlert: alert.acknowledge,
    commands.CreateAlertReceiver: alert_receiver.create,
    commands.UpdateAlertReceiver: alert_receiver.update,
    commands.DeleteAlertReceiver: alert_receiver.delete,
    commands.RecordSentAlerts: alert_receiver.record_sent_alerts,
    commands.CreateSilence: alert_receiver.create_silence,
    commands.CreateCloudProvider: cloud.create_provider,
    commands.UpdateCloudProvider: cloud.update_provider,
    commands.DeleteCloudProvider: cloud.delete_provider,
    commands.CreateCloudMachine: cloud.create_machine,
    commands.ReportCloudMachine: cloud.report_machine,
    commands.DeleteCloudMachine: cloud.delete_machine,
    commands.ForgetCloudMachine: cloud.forget_machine,
    commands.CreateNodePool: node_pool.create,
    commands.UpdateNodePool: node_pool.update,
    commands.DeleteNodePool: node_pool.delete,
    commands.ReportNodePool: node_pool.report,
    commands.BeginOperation: operation.begin,
    commands.EndOperation: operation.end,
    commands.ResumeOperations: operation.resume,
    commands.AdvanceReboot: reboot.advance,
    commands.BeginReboot: reboot.begin,
    commands.CancelReboot: reboot.cancel,
    commands.DelayReboot: reboot.record_wait_reason,
    commands.EndReboot: reboot.end,
    commands.CreateSecret: secret.create,
    commands.UpdateSecret: secret.update,
    commands.DeleteSecret: secret.delete,
    commands.CreateConfigFile: config_file.create,
    commands.UpdateConfigFile: config_file.update,
    commands.DeleteConfigFile: config_file.delete,
    commands.CreateTenant: tenant.create,
    commands.UpdateTenant: tenant.update,
    commands.SuspendTenant: tenant.suspend,
    commands.AssignNamespace: tenant.assign_namespace,
    commands.SetMember: tenant.set_member,
    commands.DeleteTenant: tenant.delete,
    commands.CreatePipeline: pipeline.create,
    commands.UpdatePipeline: pipeline.update,
    commands.DeletePipeline: pipeline.delete,
    commands.RollBackPipeline: pipeline.roll_back,
    commands.TriggerPipeline: pipeline.trigger,
    commands.SetPipelineHook: pipeline.set_webhook,
    commands.PinHostKey: pipeline.pin_host_key,
    commands.PushToPipeline: pipeline.push,
    commands.ReportIgnoredFile: pipeline.report_ignored_file,
    commands.ReportPoll: pipeline.record_poll_result,
    commands.WatchStackFiles: pipeline.record_watched_files,
    commands.SetOwnership: pipeline.set_ownership,
    commands.ReportDomains: domain.report,
    commands.SetDomainPage: domain.set_page,
    commands.SetCatalogSource: catalog_source.set_source,
    commands.DeleteCatalogSource: catalog_source.delete,
    commands.AdvanceRestore: restore.advance,
    commands.BeginFetch: restore.begin_fetch,
    commands.BeginRestore: restore.begin,
    commands.BeginSwap: restore_swap.begin,
    commands.FinishSwap: restore_swap.finish,
    commands.PlaceRestore: restore.place,
    commands.ReleaseRestore: restore.release,
    commands.ReportFetch: restore.record_fetch_progress,
    commands.ReportHostPath: restore.record_host_path_progress,
    commands.SetStackCheckpoint: stack.set_checkpoint,
    commands.SetStackRendering: stack_rendering.set_rendering,
    commands.BeginStackDeploy: stack_deploy.begin,
    commands.AdvanceStackDeploy: stack_deploy.advance,
    commands.ReportAdoptionProgress: adoption.report_progress,
    commands.StopAdoptedProject: adoption.stop_project,
    commands.BindAdoptedVolumes: adoption.bind_volumes,
    commands.AbortAdoption: adoption.abort,
    commands.RevertAdoption: adoption.revert,
    commands.DeleteAdoption: adoption.delete,
    commands.RecordPullRequest: preview.record,
    commands.EndPreview: preview.end,
    commands.AdvancePreview: preview.advance,
    commands.SchedulePipeline: pipeline.schedule,
    commands.RerunPipeline: pipeline_run.rerun,
    commands.CancelPipelineRun: pipeline_run.cancel,
    commands.AssignPipelineRun: pipeline_run.assign_run_to_node,
    commands.AdvancePipelineRun: pipeline_run.advance,
    commands.DeployPipelineRun: pipeline_run.deploy,
    commands.EndPipelineRun: pipeline_run.end,
    commands.EndPipelineNotice: pipeline_run.delete_delivered_notice,
    commands.CreateCertificate: certificate.create,
    commands.ReplaceCertificate: certificate.replace_contents,
    commands.RenewCertificate: certificate.renew,
    commands.RequestCertificate: certificate.request,
    commands.ReportOrder: certificate.report_order,
    commands.IssueCertificate: certificate.record_issued_certificate,
    commands.RecordAcmeAccount: certificate.record_acme_account,
    commands.DeleteCertificate: certificate.delete,
    commands.Batch: lambda draft, command: batch.apply(draft, command, apply_command),
}
"""The handler of each command that has its own logic."""
_ROWS: dict[type, Callable[[Draft, Any], AnyOutcome]] = {
    CreateRow: rows.create,
    UpdateRow: rows.update,
    DeleteRow: rows.delete,
}
"""Generic handlers for commands that only write one row. Such commands need no entry in `_APPLY`."""


def apply_command(draft: Draft, command: commands.AnyCommand) -> AnyOutcome:
    """Apply `command` to `draft`. After a Refusal, the draft must not be used."""
    named = naming.resolve_names(draft, command)
    return named if isinstance(named, Refusal) else apply_resolved(draft, named)


def apply_resolved(draft: Draft, command: commands.AnyCommand) -> AnyOutcome:
    """Apply to `draft` a command whose names are already resolved to row keys (see `naming`)."""
    return get_handler(type(command))(draft, command)


@cache
def get_handler(command: type[commands.Command]) -> Callable[[Draft, Any], AnyOutcome]:
    """Return the handler for a command type. Raises `LookupError` if there is none."""
    for kind in command.__mro__:
        if (function := _APPLY.get(kind) or _ROWS.get(kind)) is not None:
            return function
    raise LookupError(f"{command.__name__} has no function in _APPLY (consensus/apply/__init__.py)")
