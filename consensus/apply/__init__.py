"""Command handlers of the state machine: pure functions `(draft, command) -> outcome`, by resource type.

A `Draft` is the next cluster state under construction. A handler rejects a command by returning a `Refusal`, and the
draft is then discarded. The messages of refusals, alerts, deployments and runs are part of the replicated state, so
nodes of all versions must produce the same text: message_wording.py keeps the released text of messages that were
reworded.

draft.py           the next State, under construction while one command is applied

generic_rows.py             generic create, update and delete, for resource types without special rules
access_control.py           roles, groups, and audit log notes
floating_address.py         floating addresses
alert.py                    alerts; alert_receiver.py: their receivers
app.py                      apps: deploy, scale, restart, delete
volume_backup.py            scheduled backups
backup_policy.py            the backup policy, and the backups of stacks
batch.py                    atomic batches of commands
catalog_source.py           sources of the template catalog
certificate.py              TLS certificates
clock_correction.py         corrects schedules and timestamps after a clock ran ahead
stack_clone.py              isolated clones of stacks, and restore tests
cloud.py                    cloud providers, and the machines that the cluster creates there; node_pool.py: node pools
cluster.py                  cluster creation, and rotation of the cluster's own keys
cluster_image.py            images stored in the cluster
config_file.py              config files; secret.py: secrets; secret_config_versions.py: their versions
secret_version_pins.py      pins the versions of secrets and configs that a revision uses
deploy_recovery_point.py    snapshots of a whole stack before a deploy
deployment.py               deployments; rollout.py: their effects on the app; deployment_hook.py: their hooks
domain.py                   health reports of routed domains, and their custom pages
unserved_domains.py         the alert about a stack's saved domains that nothing serves
overlay_encryption.py       encryption of the overlay network
global_app.py               apps with a replica on each node
http_route.py               domains and paths of apps
image_scan.py               results of image scans; image_update.py: new images of apps
rolled_back_images.py       the digests that an app was rolled back from
job.py                      jobs; job_run.py: their runs
join_token.py               join tokens
login_provider.py           OpenID Connect providers, and the groups and tenants of their users
replica_move.py             moves of running replicas
namespace_ownership.py      begins an ownership when a namespace changes its tenant
retained_rows.py            assigns rows and backups to the ownership that wrote them
namespace_isolation.py      isolation between the objects of different namespaces
name_change.py              records deleted names that also exist in another namespace
name_resolution.py          resolves the names in a command to row keys
network_policy.py           network policies
node.py                     nodes; subnets.py: their subnets in the overlay network
operation_queue.py          registers long-running operations, and starts those that wait
legacy_conflicts.py         the conflict checks of older feature levels, before the operation conflict table
request_checks.py           checks a user command's preconditions and idempotency key, and audits it
ownership.py                assigns owners to objects on creation and when a user leaves
destination_authors.py      records who changed where an owned object sends data
pipeline.py                 pipelines; pipeline_run.py: their runs
stack_restore.py            restores of stacks; restore_swap.py: the step that replaces their objects and data
stack_checkpoint.py         checkpoints of stacks; stack_deploy.py: their deploys
stack_state.py              a stack's current deploy; deployed_commit.py: the commit that it reports
stack_objects.py            the objects that belong to a stack, and versioned copies of them
stack_rendering.py          a stack's source, and the rendered spec of each service
manual_changes.py           drift between running and rendered specs; content_drift.py: drift of secrets and config
                            files
deploy_steps.py             the times at which the steps of a deploy began
stack_migrations.py         the migrations of a deploy, and their results
superseded_migrations.py    cancels pending migrations that a newer deploy does not have
level_backfills.py          the state migrations of each feature level, for upgrades and restores
stack_state_backfill.py     migrates stack rows from feature level 6
migration_records.py        which migrations have started on which data; migration_records_backfill.py: derives that
                            from feature level 8
compose_adoption.py         takeover of a running Compose project by a deploy; adopted_volumes.py: its volumes
stack_change_blockers.py    the rollouts and migrations that a change of a stack must wait for
removed_volumes.py          the anonymous volumes of a stack's deleted services, which a rollback gives back
pauses.py                   the services of a stack that a user has stopped individually
preview.py                  previews of pull requests
priority_class.py           priority classes
rolling_reboot.py           reboots of machines
idempotent_response.py      the stored responses of requests with an Idempotency-Key
security_policy.py          security policies, and the images that they reject
service.py                  services and their virtual addresses
setting.py                  cluster-wide settings
task.py                     tasks; replica_slots.py: their replica slots in an app
tenant.py                   tenants and their quotas
pre_update_snapshot.py      snapshots of volumes before updates
second_factor.py            two-factor authentication
user.py                     users, API keys and revoked tokens
volume.py                   volumes; anonymous_volume.py: anonymous volumes
volume_deletion.py          deletes a volume, and stops the tasks that mount it
mount_sources.py            the mounted sources whose home a volume is
host_path_home.py           the nodes that have the files of written host paths; host_path_move.py: their moves
folder_share.py             replaces a volume's data with the folder that it was made from
container_file_transfer.py  copies files from a replica's container into new volumes
volume_data_replacement.py  replaces a volume's data; volume_copy_tracking.py: tracks the copies of that data
volume_group.py             replicated volumes; volume_writer_change.py: their handovers and failovers
database_reports.py         databases and their WAL streams; database_restore_upgrade.py: their restores and major
                            upgrades
message_wording.py          the wording of refusals and stored alerts at each feature level
"""

from collections.abc import Callable
from functools import cache
from typing import Any

from consensus import commands
from consensus.apply import (
    access_control,
    alert,
    alert_receiver,
    anonymous_volume,
    app,
    backup_policy,
    batch,
    catalog_source,
    certificate,
    clock_correction,
    cloud,
    cluster,
    cluster_image,
    compose_adoption,
    config_file,
    container_file_transfer,
    database_reports,
    database_restore_upgrade,
    deploy_recovery_point,
    deployment,
    domain,
    floating_address,
    folder_share,
    generic_rows,
    global_app,
    host_path_home,
    host_path_move,
    idempotent_response,
    image_scan,
    image_update,
    job,
    join_token,
    login_provider,
    mount_sources,
    name_resolution,
    network_policy,
    node,
    node_pool,
    operation_queue,
    overlay_encryption,
    pauses,
    pipeline,
    pipeline_run,
    preview,
    priority_class,
    replica_move,
    restore_swap,
    rolling_reboot,
    second_factor,
    secret,
    security_policy,
    service,
    setting,
    stack_checkpoint,
    stack_clone,
    stack_deploy,
    stack_rendering,
    stack_restore,
    subnets,
    task,
    tenant,
    user,
    volume,
    volume_backup,
    volume_copy_tracking,
    volume_data_replacement,
    volume_deletion,
    volume_group,
    volume_writer_change,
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
    commands.RotateTokenKey: cluster.rotate_token_signing_key,
    commands.StepCaRotation: cluster.step_ca_rotation,
    commands.RotateMemberKey: cluster.rotate_member_key,
    commands.RaiseFeatureLevel: cluster.raise_feature_level,
    commands.StartEpoch: cluster.start_epoch,
    commands.AddNode: node.add,
    commands.StartNode: node.record_daemon_start,
    commands.SetNodeStatus: node.set_status,
    commands.SetMaintenance: node.set_maintenance,
    commands.LabelNode: node.set_labels_and_taints,
    commands.ChangeNodeLabels: node.change_labels,
    commands.RemoveNode: node.remove,
    commands.EncryptOverlay: overlay_encryption.set_overlay_encryption,
    commands.ReportPorts: node.record_occupied_ports,
    commands.ReportPaths: node.record_host_paths,
    commands.ReportDevices: node.record_devices,
    commands.ReportFacts: node.record_node_facts,
    commands.ReportConditions: node.record_node_conditions,
    commands.EvacuateNode: node.evacuate,
    commands.MarkUnreachable: node.mark_unreachable,
    commands.ExtendOverlay: subnets.add_address_range,
    commands.ReportOverlay: subnets.record_overlay_report,
    commands.DeployApp: app.create_app,
    commands.ScaleApp: pauses.scale_app,
    commands.PlaceGlobalApp: global_app.place_replicas_on_nodes,
    commands.RestartApp: app.restart,
    commands.StopApp: pauses.stop_app,
    commands.StartApp: app.start,
    commands.DeleteApp: app.delete,
    commands.PlaceTasks: task.place,
    commands.CreateTasks: task.create,
    commands.RemoveTasks: task.remove,
    commands.RescheduleTasks: task.replace_tasks_of_lost_nodes,
    commands.MoveTask: replica_move.begin,
    commands.CancelMove: replica_move.cancel,
    commands.ReportTasks: task.apply_status_reports,
    commands.CreateDeployment: pauses.create_deployment,
    commands.ExecuteDeployment: deployment.start_pending_deployment,
    commands.PromoteDeployment: deployment.promote,
    commands.RollbackDeployment: deployment.rollback,
    commands.DismissDeployment: deployment.dismiss_failure,
    commands.AdvanceDeployment: deployment.advance,
    commands.EndStandby: deployment.retire_standby_replicas,
    commands.CreateJob: job.create,
    commands.UpdateJob: job.update,
    commands.SuspendJob: pauses.suspend_job,
    commands.TriggerJob: job.trigger_manual_run,
    commands.DeleteJob: job.delete,
    commands.ScheduleRun: job.start_scheduled_run,
    commands.ReleaseJob: job.release,
    commands.AttemptRun: job.start_run_attempts,
    commands.EndRun: job.end_run,
    commands.ForgetRuns: job.delete_finished_runs,
    commands.CreatePriorityClass: priority_class.create,
    commands.DeletePriorityClass: priority_class.delete,
    commands.CreateVolume: volume.create,
    commands.BindVolume: volume_data_replacement.bind_to_node,
    commands.SealMountOptions: volume.encrypt_mount_options,
    commands.RecordSources: mount_sources.record,
    commands.BindSource: mount_sources.bind,
    commands.SeparateSource: mount_sources.separate,
    commands.ShareVolume: folder_share.share,
    commands.ResetVolume: volume_data_replacement.reset,
    commands.RestoreKeptCopy: volume_data_replacement.restore_kept,
    commands.ClaimCopy: volume_data_replacement.claim_copy_for_node,
    commands.DeleteKeptCopy: volume_copy_tracking.delete_kept,
    commands.RecordUpdateSnapshot: deploy_recovery_point.record_snapshot,
    commands.RequestDeployPoint: deploy_recovery_point.request_snapshots,
    commands.CloseDeployPoint: deploy_recovery_point.close_recovery_point_on_request,
    commands.CreateClone: stack_clone.create,
    commands.RequestRestoreTests: stack_clone.request_restore_tests,
    commands.BeginRestoreTest: stack_clone.begin_restore_test,
    commands.EndRestoreTest: stack_clone.end_restore_test,
    commands.DeleteTestClone: stack_clone.delete_test_clone,
    commands.RenewCopy: volume_copy_tracking.start_new_lineage,
    commands.ReportReversion: volume_copy_tracking.report_reversion,
    commands.RewindSchedules: clock_correction.rewind,
    commands.RewindTimes: clock_correction.rewind_future_timestamps,
    commands.RewindWaits: clock_correction.rewind_timeout_starts,
    commands.KeepForUndo: volume_copy_tracking.keep_copy_for_undo,
    commands.ReportComparisons: volume_copy_tracking.record_failover_comparisons,
    commands.ExpireKeptCopy: volume_copy_tracking.expire_kept_copy,
    commands.UndoVolume: database_restore_upgrade.undo,
    commands.ReportDatabase: database_reports.report,
    commands.ForgetDatabase: database_reports.delete_stale_database_record,
    commands.OpenWalStream: database_reports.open_stream,
    commands.ReportArchives: database_reports.record_lagging_wal_archives,
    commands.ConfirmWalStream: database_reports.confirm_wal_stream,
    commands.UnconfirmWalStream: database_reports.mark_wal_stream_unconfirmed,
    commands.RestoreDatabase: database_restore_upgrade.restore,
    commands.BeginMajorUpgrade: database_restore_upgrade.begin_upgrade,
    commands.PassUpgradeCheck: database_restore_upgrade.record_upgrade_check_passed,
    commands.AbortMajorUpgrade: database_restore_upgrade.abort_upgrade,
    commands.FinishMajorUpgrade: database_restore_upgrade.switch_to_converted_data,
    commands.CompleteMajorUpgrade: database_restore_upgrade.complete_upgrade,
    commands.EndDumpLoad: volume_data_replacement.end_database_dump_load,
    commands.BeginVerification: volume_backup.begin_verification,
    commands.EndVerification: volume_backup.end_verification,
    commands.SetBackupPolicy: backup_policy.set_policy,
    commands.UpdateBackupPolicy: backup_policy.update_policy,
    commands.DeleteBackupPolicy: backup_policy.delete_policy,
    commands.SetStackBackupSettings: backup_policy.set_stack_backup_settings,
    commands.RequestStackBackups: backup_policy.request_stack_backups,
    commands.BeginStackBackup: backup_policy.begin_stack_backup,
    commands.EndStackBackup: backup_policy.end_stack_backup,
    commands.ForgetRecoveryPoint: backup_policy.forget_recovery_point,
    commands.MarkRepositoryExposed: backup_policy.mark_repository_exposed,
    commands.RecordBackupCheck: backup_policy.record_repository_check,
    commands.RecordPointPresence: backup_policy.record_recovery_point_presence,
    commands.ForgetStackBackup: backup_policy.delete_stack_backup_record,
    commands.RecordStateUpload: backup_policy.record_cluster_state_upload,
    commands.ReportCopies: volume_copy_tracking.apply_copy_report,
    commands.DeleteVolume: volume_deletion.delete,
    commands.SetVolumePolicy: volume_group.set_policy,
    commands.BeginHandover: volume_writer_change.begin_handover,
    commands.CancelHandover: volume_writer_change.cancel_handover,
    commands.DelayHandover: volume_writer_change.record_handover_blocker,
    commands.PromoteCopy: volume_writer_change.request_manual_failover,
    commands.ArrangeGroups: volume_group.arrange,
    commands.BeginFailover: volume_writer_change.begin_failover,
    commands.CancelFailover: volume_writer_change.cancel_failover,
    commands.DelayFailover: volume_writer_change.record_failover_blocker,
    commands.FinishFailover: volume_writer_change.finish_failover,
    commands.CreateAddress: floating_address.create,
    commands.AnnounceHolder: floating_address.record_vrrp_holder,
    commands.AssignAddress: floating_address.assign_address_to_node,
    commands.ReportPool: volume_group.record_storage_pool_report,
    commands.ReportMirror: volume_group.record_mirror_status,
    commands.ForgetMirrors: volume_group.confirm_mirror_deletions,
    commands.ReportFence: volume_group.record_fence_status,
    commands.ExtendLease: volume_group.extend_writer_lease,
    commands.BoundLags: volume_group.record_lag_bounds,
    commands.NoteRoom: volume_group.record_capacity_problem,
    commands.SetInSync: volume_group.set_in_sync_mirrors,
    commands.AddReplica: volume_group.add_mirror,
    commands.DelayReplica: volume_group.record_add_mirror_blocker,
    commands.StopForHandover: volume_writer_change.stop_containers_for_handover,
    commands.FinishHandover: volume_writer_change.finish_handover,
    commands.ClaimAnonymousVolumes: anonymous_volume.claim_volumes_for_container,
    commands.AdoptAnonymousVolumes: anonymous_volume.adopt_engine_volumes,
    commands.EndVolumeAdoption: anonymous_volume.end_volume_adoption,
    commands.FinishDataTransfer: container_file_transfer.finish,
    commands.AllowHostPathFailover: host_path_home.allow_failover,
    commands.MoveHostPath: host_path_move.move,
    commands.CreateBackupSchedule: volume_backup.create,
    commands.UpdateBackupSchedule: volume_backup.update_schedule,
    commands.DeleteBackupSchedule: volume_backup.delete,
    commands.TriggerBackup: volume_backup.trigger_manual_backup,
    commands.BeginBackup: volume_backup.begin_scheduled_backup,
    commands.EndBackup: volume_backup.end_backup,
    commands.CreateNetworkPolicy: network_policy.create,
    commands.UpdateNetworkPolicy: network_policy.update,
    commands.UpdateSecurityPolicy: security_policy.update,
    commands.DeleteSecurityPolicy: security_policy.delete,
    commands.RecordImageCheck: image_update.record_image_update_check,
    commands.DeployNewImages: image_update.deploy_new_images,
    commands.RecordImageScan: image_scan.store_scan_result,
    commands.CreateService: service.create,
    commands.UpdateService: service.update,
    commands.SetSetting: setting.set_setting,
    commands.ChangeSettings: setting.change_settings,
    commands.UnsetSetting: setting.reset_to_default,
    commands.DeleteService: service.delete,
    commands.CreateUser: user.create,
    commands.UpdateUser: user.update,
    commands.DeleteUser: user.delete,
    commands.CreateApiKey: user.create_api_key,
    commands.DeleteApiKey: user.delete_api_key,
    commands.RevokeToken: user.revoke_token,
    commands.BeginSecondFactor: second_factor.begin_enrolment,
    commands.ConfirmSecondFactor: second_factor.confirm_enrolment,
    commands.CountWrongCode: second_factor.count_wrong_code,
    commands.RemoveSecondFactor: second_factor.remove,
    commands.ReplaceRecoveryCodes: second_factor.replace_recovery_codes,
    commands.UseCode: second_factor.consume_one_time_code,
    commands.MarkAuditExport: access_control.record_audit_export_progress,
    commands.CreateRole: access_control.create_role,
    commands.UpdateRole: access_control.update_role,
    commands.DeleteRole: access_control.delete_role,
    commands.CreateGroup: access_control.create_group,
    commands.UpdateGroup: access_control.update_group,
    commands.DeleteGroup: access_control.delete_group,
    commands.RecordAccess: access_control.record_audit_notes_and_key_uses,
    commands.ClaimRequest: idempotent_response.claim_idempotency_key,
    commands.StoreResponses: idempotent_response.store,
    commands.PushImage: cluster_image.record_pushed_image,
    commands.RemoveImageName: cluster_image.untag_image,
    commands.ReportImageHolders: cluster_image.record_nodes_holding_image,
    commands.ForgetImages: cluster_image.prune_image_versions,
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
    commands.ReportCloudMachine: cloud.record_machine_phase,
    commands.DeleteCloudMachine: cloud.request_machine_deletion,
    commands.ForgetCloudMachine: cloud.delete_machine_record,
    commands.CreateNodePool: node_pool.create,
    commands.UpdateNodePool: node_pool.update,
    commands.DeleteNodePool: node_pool.delete,
    commands.ReportNodePool: node_pool.store_pool_report,
    commands.BeginOperation: operation_queue.enqueue_operation,
    commands.EndOperation: operation_queue.end,
    commands.ResumeOperations: operation_queue.resume_waiting_operations,
    commands.AdvanceReboot: rolling_reboot.advance_reboot_stage,
    commands.BeginReboot: rolling_reboot.begin_rolling_reboot,
    commands.CancelReboot: rolling_reboot.cancel,
    commands.DelayReboot: rolling_reboot.record_wait_reason,
    commands.EndReboot: rolling_reboot.end,
    commands.CreateSecret: secret.create,
    commands.UpdateSecret: secret.update,
    commands.DeleteSecret: secret.delete,
    commands.CreateConfigFile: config_file.create,
    commands.UpdateConfigFile: config_file.update,
    commands.DeleteConfigFile: config_file.delete,
    commands.CreateTenant: tenant.create,
    commands.UpdateTenant: tenant.update,
    commands.SuspendTenant: tenant.set_suspended,
    commands.AssignNamespace: tenant.assign_namespace,
    commands.SetMember: tenant.set_member,
    commands.DeleteTenant: tenant.delete,
    commands.CreatePipeline: pipeline.create,
    commands.UpdatePipeline: pipeline.update,
    commands.DeletePipeline: pipeline.delete,
    commands.RollBackPipeline: pipeline.roll_back,
    commands.TriggerPipeline: pipeline.trigger_manual_run,
    commands.SetPipelineHook: pipeline.set_webhook,
    commands.PinHostKey: pipeline.pin_ssh_host_key,
    commands.PushToPipeline: pipeline.handle_git_push,
    commands.ReportIgnoredFile: pipeline.record_ignored_build_file,
    commands.ReportPoll: pipeline.record_poll_result,
    commands.WatchStackFiles: pipeline.record_watched_files,
    commands.SetOwnership: pipeline.set_ownership,
    commands.ReportDomains: domain.merge_health_reports,
    commands.SetDomainPage: domain.set_custom_page,
    commands.SetCatalogSource: catalog_source.set_source,
    commands.DeleteCatalogSource: catalog_source.delete,
    commands.AdvanceRestore: stack_restore.advance_restore_stage,
    commands.BeginFetch: stack_restore.begin_volume_fetch,
    commands.BeginRestore: stack_restore.begin,
    commands.BeginSwap: restore_swap.begin,
    commands.FinishSwap: restore_swap.finish,
    commands.PlaceRestore: stack_restore.assign_volume_nodes,
    commands.ReleaseRestore: stack_restore.release,
    commands.ReportFetch: stack_restore.record_fetch_progress,
    commands.ReportHostPath: stack_restore.record_host_path_progress,
    commands.SetStackCheckpoint: stack_checkpoint.set_checkpoint,
    commands.RecordStackStop: pauses.record_stack_stop,
    commands.KeepStackRendering: stack_rendering.keep_rendered_specs,
    commands.SetStackRendering: stack_rendering.store_rendered_specs,
    commands.BeginStackDeploy: stack_deploy.begin,
    commands.AdvanceStackDeploy: stack_deploy.advance_deploy_step,
    commands.ReportAdoptionProgress: compose_adoption.record_copy_progress,
    commands.StopAdoptedProject: compose_adoption.enter_project_stopping_stage,
    commands.BindAdoptedVolumes: compose_adoption.bind_volumes_to_copied_data,
    commands.AbortAdoption: compose_adoption.abort,
    commands.RevertAdoption: compose_adoption.record_adoption_reverted,
    commands.DeleteAdoption: compose_adoption.delete,
    commands.RecordPullRequest: preview.record_pull_request,
    commands.EndPreview: preview.end,
    commands.AdvancePreview: preview.advance,
    commands.SchedulePipeline: pipeline.start_scheduled_run,
    commands.RerunPipeline: pipeline_run.rerun,
    commands.CancelPipelineRun: pipeline_run.cancel,
    commands.AssignPipelineRun: pipeline_run.assign_run_to_node,
    commands.AdvancePipelineRun: pipeline_run.advance_run_step,
    commands.DeployPipelineRun: pipeline_run.deploy,
    commands.EndPipelineRun: pipeline_run.end,
    commands.EndPipelineNotice: pipeline_run.delete_delivered_notification,
    commands.CreateCertificate: certificate.create,
    commands.ReplaceCertificate: certificate.replace_uploaded_certificate,
    commands.RenewCertificate: certificate.request_renewal,
    commands.RequestCertificate: certificate.request_certificate,
    commands.ReportOrder: certificate.record_acme_order_status,
    commands.IssueCertificate: certificate.record_issued_certificate,
    commands.RecordAcmeAccount: certificate.record_acme_account,
    commands.DeleteCertificate: certificate.delete,
    commands.Batch: lambda draft, command: batch.apply(draft, command, apply_command),
}
"""The handler of each command that has its own logic."""
_ROWS: dict[type, Callable[[Draft, Any], AnyOutcome]] = {
    CreateRow: generic_rows.create,
    UpdateRow: generic_rows.update,
    DeleteRow: generic_rows.delete,
}
"""Generic handlers for commands that only write one row. Such commands need no entry in `_APPLY`."""


def apply_command(draft: Draft, command: commands.AnyCommand) -> AnyOutcome:
    """Apply `command` to `draft`. After a Refusal, the draft must not be used."""
    named = name_resolution.resolve_names(draft, command)
    return named if isinstance(named, Refusal) else apply_resolved_command(draft, named)


def apply_resolved_command(draft: Draft, command: commands.AnyCommand) -> AnyOutcome:
    """Apply to `draft` a command whose names are already resolved to row keys (see `naming`)."""
    return get_handler(type(command))(draft, command)


@cache
def get_handler(command: type[commands.Command]) -> Callable[[Draft, Any], AnyOutcome]:
    """Return the handler for a command type. Raises `LookupError` if there is none."""
    for kind in command.__mro__:
        if (function := _APPLY.get(kind) or _ROWS.get(kind)) is not None:
            return function
    raise LookupError(f"{command.__name__} has no function in _APPLY (consensus/apply/__init__.py)")
