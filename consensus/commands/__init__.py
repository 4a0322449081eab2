"""Commands: the entries of the replicated log, one file per resource type.

A command contains a decision, never the logic that made it. Applying a command is deterministic: it uses no clock,
random numbers or network, so every node computes the same state from the same entries. Commands are encoded as msgpack
maps with a type tag; new fields need a default.

base.py             the base class of all commands, and the generic commands for simple resource types
access.py           roles, groups, and audit log records
address.py          floating addresses
alert.py            alerts; alert_receiver.py: their receivers
app.py              apps: deploying, scaling, stopping and deleting them
backup.py           scheduled backups
backup_policy.py    the backup policy, and the backups of stacks
catalog_source.py   catalog sources
certificate.py      certificates of domains
clock.py            corrections of stored timestamps after a clock was wrong
clone.py            clones of stacks, and restore tests
cloud.py            cloud providers, and the machines that the cluster creates there; node_pool.py: node pools
cluster.py          cluster creation, and the cluster's own secrets
cluster_image.py    images stored in the cluster
config_file.py      config files
deployment.py       deployments
image_scan.py       results of image scans; image_update.py: new images of apps
job.py              jobs and their runs
join_token.py       join tokens
login_provider.py   OpenID Connect providers, and the logins of their users
move.py             moves of running replicas
network_policy.py   network policies
node.py             nodes
overlay.py          the overlay network
ownership.py        the owners of objects
pipeline.py         pipelines and their runs
restore.py          the restores of stacks
stack.py            the deploys of stacks, and their rollback targets
adoption.py         the adoption of a compose project by a deploy
preview.py          previews of pull requests
priority.py         priority classes
operation.py        the locks and queue entries of long-running operations
reboot.py           reboots of machines
response.py         the stored responses of requests with an Idempotency-Key
secret.py           secrets
security_policy.py  security policies
service.py          services
setting.py          settings of the whole cluster
task.py             tasks: the leader's decisions, and the reports of agents
tenant.py           tenants
second_factor.py    two-factor authentication
user.py             users and their credentials
volume.py           volumes; anonymous_volume.py: volumes that no spec names; volume_group.py: volume replication
host_path_home.py   the nodes that have the files of written host paths
data_transfer.py    copying the files in a replica's container into new volumes
domain.py           how domains respond to probes, and their custom and maintenance pages
database.py         databases: the streams of their WAL, their restores and their major upgrades
"""

# AnyCommand lists what this package exports, so there is no `__all__`.
# mypy: implicit-reexport

from consensus.commands.access import (
    CreateGroup,
    CreateRole,
    DeleteGroup,
    DeleteRole,
    MarkAuditExport,
    RecordAccess,
    UpdateGroup,
    UpdateRole,
)
from consensus.commands.address import AnnounceHolder, AssignAddress, CreateAddress, DeleteAddress
from consensus.commands.adoption import (
    AbortAdoption,
    BindAdoptedVolumes,
    DeleteAdoption,
    ReportAdoptionProgress,
    RevertAdoption,
    StopAdoptedProject,
)
from consensus.commands.alert import AcknowledgeAlert, RaiseAlert, ResolveAlert
from consensus.commands.alert_receiver import (
    CreateAlertReceiver,
    CreateSilence,
    DeleteAlertReceiver,
    DeleteSilence,
    RecordSentAlerts,
    UpdateAlertReceiver,
    UpdateSilence,
)
from consensus.commands.anonymous_volume import AdoptAnonymousVolumes, ClaimAnonymousVolumes, EndVolumeAdoption
from consensus.commands.app import DeleteApp, DeployApp, PlaceGlobalApp, RestartApp, ScaleApp, StartApp, StopApp
from consensus.commands.backup import (
    BeginBackup,
    BeginVerification,
    CreateBackupSchedule,
    DeleteBackupSchedule,
    EndBackup,
    EndVerification,
    TriggerBackup,
    UpdateBackupSchedule,
)
from consensus.commands.backup_policy import (
    BeginStackBackup,
    DeleteBackupPolicy,
    EndStackBackup,
    ForgetRecoveryPoint,
    ForgetStackBackup,
    MarkRepositoryExposed,
    RecordBackupCheck,
    RecordPointPresence,
    RecordStateUpload,
    RequestStackBackups,
    SetBackupPolicy,
    SetStackBackupSettings,
    UpdateBackupPolicy,
)
from consensus.commands.base import Command
from consensus.commands.catalog_source import DeleteCatalogSource, SetCatalogSource
from consensus.commands.certificate import (
    CreateCertificate,
    DeleteCertificate,
    IssueCertificate,
    RecordAcmeAccount,
    RenewCertificate,
    ReplaceCertificate,
    ReportOrder,
    RequestCertificate,
)
from consensus.commands.clock import RewindSchedules, RewindTimes, RewindWaits
from consensus.commands.clone import BeginRestoreTest, CreateClone, DeleteTestClone, EndRestoreTest, RequestRestoreTests
from consensus.commands.cloud import (
    CreateCloudMachine,
    CreateCloudProvider,
    DeleteCloudMachine,
    DeleteCloudProvider,
    ForgetCloudMachine,
    ReportCloudMachine,
    UpdateCloudProvider,
)
from consensus.commands.cluster import (
    FoundCluster,
    RaiseFeatureLevel,
    RotateJoinSecret,
    RotateMemberKey,
    RotateTokenKey,
    StartEpoch,
    StepCaRotation,
)
from consensus.commands.cluster_image import ForgetImages, PushImage, RemoveImageName, ReportImageHolders
from consensus.commands.cluster_image import Holders as Holders
from consensus.commands.config_file import CreateConfigFile, DeleteConfigFile, UpdateConfigFile
from consensus.commands.data_transfer import FinishDataTransfer
from consensus.commands.database import (
    AbortMajorUpgrade,
    BeginMajorUpgrade,
    CompleteMajorUpgrade,
    ConfirmWalStream,
    FinishMajorUpgrade,
    ForgetDatabase,
    OpenWalStream,
    PassUpgradeCheck,
    ReportArchives,
    ReportDatabase,
    RestoreDatabase,
    UnconfirmWalStream,
)
from consensus.commands.deployment import (
    AdvanceDeployment,
    CreateDeployment,
    DismissDeployment,
    EndStandby,
    ExecuteDeployment,
    PromoteDeployment,
    RollbackDeployment,
)
from consensus.commands.domain import ReportDomains, SetDomainPage
from consensus.commands.host_path_home import AllowHostPathFailover, MoveHostPath
from consensus.commands.image_scan import RecordImageScan
from consensus.commands.image_update import DeployNewImages, RecordImageCheck
from consensus.commands.job import (
    AttemptRun,
    CreateJob,
    DeleteJob,
    EndRun,
    ForgetRuns,
    ReleaseJob,
    ScheduleRun,
    SuspendJob,
    TriggerJob,
    UpdateJob,
)
from consensus.commands.join_token import CreateJoinToken, DeleteJoinToken, UseJoinToken
from consensus.commands.login_provider import (
    CreateLoginProvider,
    DeleteLoginProvider,
    RecordProviderLogin,
    UpdateLoginProvider,
)
from consensus.commands.move import CancelMove, MoveTask
from consensus.commands.network_policy import CreateNetworkPolicy, DeleteNetworkPolicy, UpdateNetworkPolicy
from consensus.commands.node import (
    AddNode,
    ChangeNodeLabels,
    EvacuateNode,
    LabelNode,
    MarkUnreachable,
    RemoveNode,
    ReportConditions,
    ReportDevices,
    ReportFacts,
    ReportPaths,
    ReportPorts,
    SetMaintenance,
    SetNodeStatus,
    StartNode,
)
from consensus.commands.node_pool import CreateNodePool, DeleteNodePool, ReportNodePool, UpdateNodePool
from consensus.commands.operation import BeginOperation, EndOperation, ResumeOperations
from consensus.commands.overlay import EncryptOverlay, ExtendOverlay, ReportOverlay
from consensus.commands.ownership import SetOwnership
from consensus.commands.pipeline import (
    AdvancePipelineRun,
    AssignPipelineRun,
    CancelPipelineRun,
    CreatePipeline,
    DeletePipeline,
    DeployPipelineRun,
    EndPipelineNotice,
    EndPipelineRun,
    PinHostKey,
    PushToPipeline,
    ReportIgnoredFile,
    ReportPoll,
    RerunPipeline,
    RollBackPipeline,
    SchedulePipeline,
    SetPipelineHook,
    TriggerPipeline,
    UpdatePipeline,
    WatchStackFiles,
)
from consensus.commands.preview import AdvancePreview, EndPreview, RecordPullRequest
from consensus.commands.priority import CreatePriorityClass, DeletePriorityClass
from consensus.commands.reboot import AdvanceReboot, BeginReboot, CancelReboot, DelayReboot, EndReboot
from consensus.commands.response import ClaimRequest, StoreResponses
from consensus.commands.restore import (
    AdvanceRestore,
    BeginFetch,
    BeginRestore,
    BeginSwap,
    FinishSwap,
    PlaceRestore,
    ReleaseRestore,
    ReportFetch,
    ReportHostPath,
)
from consensus.commands.second_factor import (
    BeginSecondFactor,
    ConfirmSecondFactor,
    CountWrongCode,
    RemoveSecondFactor,
    ReplaceRecoveryCodes,
    UseCode,
)
from consensus.commands.secret import CreateSecret, DeleteSecret, UpdateSecret
from consensus.commands.security_policy import CreateSecurityPolicy, DeleteSecurityPolicy, UpdateSecurityPolicy
from consensus.commands.service import CreateService, DeleteService, UpdateService
from consensus.commands.setting import ChangeSettings, SetSetting, UnsetSetting
from consensus.commands.stack import (
    AdvanceStackDeploy,
    BeginStackDeploy,
    CloseDeployPoint,
    KeepStackRendering,
    RecordStackStop,
    RequestDeployPoint,
    SetStackCheckpoint,
    SetStackRendering,
)
from consensus.commands.task import (
    CreateTasks,
    PlaceTasks,
    RemoveTasks,
    ReportTasks,
    RescheduleTasks,
)
from consensus.commands.task import Placement as Placement
from consensus.commands.task import TaskReport as TaskReport
from consensus.commands.tenant import (
    AssignNamespace,
    CreateTenant,
    DeleteTenant,
    SetMember,
    SuspendTenant,
    UpdateTenant,
)
from consensus.commands.user import CreateApiKey, CreateUser, DeleteApiKey, DeleteUser, RevokeToken, UpdateUser
from consensus.commands.volume import (
    BindSource,
    BindVolume,
    ClaimCopy,
    CreateVolume,
    DeleteKeptCopy,
    DeleteVolume,
    EndDumpLoad,
    ExpireKeptCopy,
    KeepForUndo,
    RecordSources,
    RecordUpdateSnapshot,
    RenewCopy,
    ReportComparisons,
    ReportCopies,
    ReportReversion,
    ResetVolume,
    RestoreKeptCopy,
    SealMountOptions,
    SeparateSource,
    ShareVolume,
    UndoVolume,
)
from consensus.commands.volume_group import (
    AddReplica,
    ArrangeGroups,
    BeginFailover,
    BeginHandover,
    BoundLags,
    CancelFailover,
    CancelHandover,
    DelayFailover,
    DelayHandover,
    DelayReplica,
    ExtendLease,
    FinishFailover,
    FinishHandover,
    ForgetMirrors,
    NoteRoom,
    PromoteCopy,
    ReportFence,
    ReportMirror,
    ReportPool,
    SetInSync,
    SetVolumePolicy,
    StopForHandover,
)


class Batch(Command, frozen=True):
    """Apply all of `commands` in order, or none of them. Batches cannot be nested."""

    commands: list[AnyCommand]


AnyCommand = (
    FoundCluster
    | RotateJoinSecret
    | CreateJoinToken
    | DeleteJoinToken
    | UseJoinToken
    | CreateLoginProvider
    | UpdateLoginProvider
    | DeleteLoginProvider
    | RecordProviderLogin
    | RotateTokenKey
    | RotateMemberKey
    | RaiseFeatureLevel
    | StartEpoch
    | AddNode
    | StartNode
    | SetNodeStatus
    | SetMaintenance
    | LabelNode
    | ChangeNodeLabels
    | RemoveNode
    | EncryptOverlay
    | ReportPaths
    | ReportPorts
    | ReportFacts
    | ReportDevices
    | ReportConditions
    | EvacuateNode
    | MarkUnreachable
    | ExtendOverlay
    | ReportOverlay
    | DeployApp
    | ScaleApp
    | PlaceGlobalApp
    | RestartApp
    | StopApp
    | StartApp
    | DeleteApp
    | PlaceTasks
    | CreateTasks
    | RemoveTasks
    | RescheduleTasks
    | MoveTask
    | CancelMove
    | ReportTasks
    | CreateDeployment
    | ExecuteDeployment
    | PromoteDeployment
    | RollbackDeployment
    | DismissDeployment
    | AdvanceDeployment
    | EndStandby
    | CreateJob
    | UpdateJob
    | SuspendJob
    | TriggerJob
    | DeleteJob
    | ScheduleRun
    | ReleaseJob
    | AttemptRun
    | EndRun
    | ForgetRuns
    | CreatePriorityClass
    | DeletePriorityClass
    | CreateVolume
    | BindVolume
    | DeleteVolume
    | ClaimAnonymousVolumes
    | AdoptAnonymousVolumes
    | EndVolumeAdoption
    | FinishDataTransfer
    | AllowHostPathFailover
    | MoveHostPath
    | ResetVolume
    | SealMountOptions
    | RestoreKeptCopy
    | DeleteKeptCopy
    | ClaimCopy
    | RenewCopy
    | RewindSchedules
    | RewindTimes
    | RewindWaits
    | ReportReversion
    | KeepForUndo
    | ReportComparisons
    | UndoVolume
    | ExpireKeptCopy
    | EndDumpLoad
    | RecordUpdateSnapshot
    | RequestDeployPoint
    | CloseDeployPoint
    | AbortAdoption
    | BindAdoptedVolumes
    | DeleteAdoption
    | ReportAdoptionProgress
    | RevertAdoption
    | StopAdoptedProject
    | CreateClone
    | RequestRestoreTests
    | BeginRestoreTest
    | EndRestoreTest
    | DeleteTestClone
    | SetVolumePolicy
    | BeginHandover
    | CancelHandover
    | PromoteCopy
    | ArrangeGroups
    | BeginFailover
    | CancelFailover
    | DelayFailover
    | DelayHandover
    | FinishFailover
    | ReportPool
    | CreateAddress
    | DeleteAddress
    | AssignAddress
    | AnnounceHolder
    | ReportMirror
    | ForgetMirrors
    | ReportFence
    | ExtendLease
    | BoundLags
    | NoteRoom
    | SetInSync
    | AddReplica
    | DelayReplica
    | StopForHandover
    | FinishHandover
    | ReportCopies
    | CreateBackupSchedule
    | UpdateBackupSchedule
    | DeleteBackupSchedule
    | TriggerBackup
    | BeginBackup
    | EndBackup
    | BeginVerification
    | EndVerification
    | SetBackupPolicy
    | UpdateBackupPolicy
    | DeleteBackupPolicy
    | SetStackBackupSettings
    | RequestStackBackups
    | BeginStackBackup
    | EndStackBackup
    | ForgetRecoveryPoint
    | MarkRepositoryExposed
    | RecordPointPresence
    | RecordBackupCheck
    | ForgetStackBackup
    | RecordStateUpload
    | CreateNetworkPolicy
    | UpdateNetworkPolicy
    | DeleteNetworkPolicy
    | CreateService
    | UpdateService
    | ChangeSettings
    | SetSetting
    | UnsetSetting
    | DeleteService
    | CreateUser
    | UpdateUser
    | DeleteUser
    | CreateApiKey
    | DeleteApiKey
    | RevokeToken
    | BeginSecondFactor
    | ConfirmSecondFactor
    | CountWrongCode
    | RemoveSecondFactor
    | ReplaceRecoveryCodes
    | UseCode
    | MarkAuditExport
    | CreateRole
    | UpdateRole
    | DeleteRole
    | CreateGroup
    | UpdateGroup
    | DeleteGroup
    | RecordAccess
    | ClaimRequest
    | StoreResponses
    | RaiseAlert
    | ResolveAlert
    | AcknowledgeAlert
    | BeginOperation
    | EndOperation
    | ResumeOperations
    | AdvanceReboot
    | BeginReboot
    | CancelReboot
    | DelayReboot
    | EndReboot
    | CreateSecret
    | UpdateSecret
    | DeleteSecret
    | CreateConfigFile
    | UpdateConfigFile
    | DeleteConfigFile
    | CreateAlertReceiver
    | CreateSilence
    | DeleteAlertReceiver
    | DeleteSilence
    | RecordSentAlerts
    | UpdateAlertReceiver
    | UpdateSilence
    | CreateCloudMachine
    | CreateCloudProvider
    | DeleteCloudMachine
    | DeleteCloudProvider
    | ForgetCloudMachine
    | ReportCloudMachine
    | UpdateCloudProvider
    | CreateNodePool
    | UpdateNodePool
    | DeleteNodePool
    | ReportNodePool
    | CreateSecurityPolicy
    | UpdateSecurityPolicy
    | DeleteSecurityPolicy
    | RecordImageScan
    | RecordImageCheck
    | DeployNewImages
    | PushImage
    | RemoveImageName
    | ReportImageHolders
    | ForgetImages
    | AssignNamespace
    | CreateTenant
    | DeleteTenant
    | SetMember
    | SuspendTenant
    | UpdateTenant
    | CreatePipeline
    | UpdatePipeline
    | DeletePipeline
    | TriggerPipeline
    | RerunPipeline
    | RollBackPipeline
    | SchedulePipeline
    | CancelPipelineRun
    | AssignPipelineRun
    | AdvancePipelineRun
    | DeployPipelineRun
    | EndPipelineRun
    | EndPipelineNotice
    | SetPipelineHook
    | PinHostKey
    | PushToPipeline
    | ReportPoll
    | ReportIgnoredFile
    | WatchStackFiles
    | SetStackCheckpoint
    | SetStackRendering
    | KeepStackRendering
    | RecordStackStop
    | RecordSources
    | BindSource
    | SeparateSource
    | ShareVolume
    | AdvanceRestore
    | BeginFetch
    | BeginRestore
    | BeginSwap
    | FinishSwap
    | PlaceRestore
    | ReleaseRestore
    | ReportFetch
    | ReportHostPath
    | BeginStackDeploy
    | AdvanceStackDeploy
    | SetOwnership
    | ReportDomains
    | SetDomainPage
    | SetCatalogSource
    | DeleteCatalogSource
    | AbortMajorUpgrade
    | BeginMajorUpgrade
    | CompleteMajorUpgrade
    | ConfirmWalStream
    | UnconfirmWalStream
    | FinishMajorUpgrade
    | ForgetDatabase
    | OpenWalStream
    | PassUpgradeCheck
    | ReportArchives
    | ReportDatabase
    | RestoreDatabase
    | StepCaRotation
    | RecordPullRequest
    | EndPreview
    | AdvancePreview
    | CreateCertificate
    | ReplaceCertificate
    | RenewCertificate
    | RequestCertificate
    | ReportOrder
    | IssueCertificate
    | RecordAcmeAccount
    | DeleteCertificate
    | Batch
)
