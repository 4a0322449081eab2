"""Feature levels, which keep commands out of the log that some node cannot apply.

A version supports all levels up to LEVEL. The cluster has agreed on a level that all of its nodes support, and commands
that need a higher one are refused. After the last node is upgraded, the leader raises the cluster's level
(orchestrator/features.py). From then on, nodes that do not support it cannot join.

A new command, or a new field that changes the effect of a command, needs a higher LEVEL than the latest release, and an
entry in COMMANDS_SINCE or FIELDS_SINCE. A field that is only stored and shown can do without, but older versions drop
it. The tests fail until the field is also in the list of its level (tests/consensus/entry_fields.py).

A new field of a stored struct needs a default and `omit_defaults`, so that rows without it keep their bytes
(replica/row_encoding.py).

Commands that the daemon proposes by itself, such as reports and placements, must leave new fields at their defaults
while `state.feature_level` is lower. Otherwise they would be refused during an upgrade. An entry must have the same
effect in every version: if the effect of an old command changes, `apply` must check `draft.state.feature_level`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from types import UnionType
from typing import Any

from msgspec import Struct

from consensus.commands import (
    BeginRestoreTest,
    CloseDeployPoint,
    CreateClone,
    DeleteTestClone,
    EndRestoreTest,
    RequestDeployPoint,
    RequestRestoreTests,
    SetStackRendering,
    StartNode,
)
from consensus.commands.access import MarkAuditExport
from consensus.commands.address import AnnounceHolder, AssignAddress
from consensus.commands.adoption import (
    AbortAdoption,
    BindAdoptedVolumes,
    DeleteAdoption,
    ReportAdoptionProgress,
    RevertAdoption,
    StopAdoptedProject,
)
from consensus.commands.alert_receiver import RecordSentAlerts
from consensus.commands.anonymous_volume import AdoptAnonymousVolumes, ClaimAnonymousVolumes, EndVolumeAdoption
from consensus.commands.app import ScaleApp, StartApp, StopApp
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
from consensus.commands.base import CreateRow, DeleteRow, UpdateRow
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
from consensus.commands.cloud import CreateCloudMachine, DeleteCloudMachine, ForgetCloudMachine, ReportCloudMachine
from consensus.commands.cluster import FoundCluster, RotateMemberKey, StepCaRotation
from consensus.commands.cluster_image import ForgetImages, PushImage, RemoveImageName, ReportImageHolders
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
from consensus.commands.deployment import AdvanceDeployment, CreateDeployment, DismissDeployment
from consensus.commands.domain import ReportDomains, SetDomainPage
from consensus.commands.image_scan import RecordImageScan
from consensus.commands.image_update import DeployNewImages, RecordImageCheck
from consensus.commands.job import ReleaseJob
from consensus.commands.join_token import UseJoinToken
from consensus.commands.login_provider import RecordProviderLogin
from consensus.commands.node import (
    EvacuateNode,
    MarkUnreachable,
    RemoveNode,
    ReportConditions,
    ReportDevices,
    ReportFacts,
    ReportPaths,
    ReportPorts,
)
from consensus.commands.node_pool import ReportNodePool
from consensus.commands.operation import BeginOperation, EndOperation, ResumeOperations
from consensus.commands.overlay import EncryptOverlay, ExtendOverlay
from consensus.commands.ownership import SetOwnership
from consensus.commands.pipeline import (
    AdvancePipelineRun,
    AssignPipelineRun,
    CancelPipelineRun,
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
from consensus.commands.service import CreateService
from consensus.commands.setting import ChangeSettings
from consensus.commands.stack import AdvanceStackDeploy, BeginStackDeploy, SetStackCheckpoint
from consensus.commands.task import Placement, RemoveTasks, TaskReport
from consensus.commands.tenant import (
    AssignNamespace,
    CreateTenant,
    DeleteTenant,
    SetMember,
    SuspendTenant,
    UpdateTenant,
)
from consensus.commands.user import DeleteUser, RevokeToken, UpdateUser
from consensus.commands.volume import (
    BindVolume,
    ClaimCopy,
    CreateVolume,
    DeleteKeptCopy,
    EndDumpLoad,
    ExpireKeptCopy,
    KeepForUndo,
    RecordUpdateSnapshot,
    RenewCopy,
    ReportComparisons,
    ReportCopies,
    ReportReversion,
    ResetVolume,
    RestoreKeptCopy,
    SealMountOptions,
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
from consensus.log.struct_fields import list_fields, may_contain
from consensus.model.adoption import Adoption
from consensus.model.alert import Alert, AlertKind
from consensus.model.alert_receiver import AlertReceiver, EmailTarget, Silence
from consensus.model.app_spec import AppSpec, Port
from consensus.model.audit import AuditNote
from consensus.model.backup import BackupSpec, S3Target
from consensus.model.backup_policy import PointReport, PolicySettings, StackBackupSettings
from consensus.model.certificate import Certificate
from consensus.model.clone import Clone, RestoreTestResult
from consensus.model.cloud_machine import CloudMachine
from consensus.model.cluster import Cluster
from consensus.model.cluster_image import ImageVersion
from consensus.model.container_settings import ContainerSettings
from consensus.model.copy_record import FoundCopy
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change
from consensus.model.devices import is_cdi_name
from consensus.model.findings import TaskFinding
from consensus.model.health_check import HealthCheck, HttpProbe, TcpProbe
from consensus.model.hook import Hook
from consensus.model.http_route import HttpRoute
from consensus.model.image_scan import ImageScan
from consensus.model.job import JobSpec
from consensus.model.join_token import JoinToken
from consensus.model.mounts import DataMount, ScratchMount, VolumeMount
from consensus.model.network import Network
from consensus.model.network_policy import NetworkPolicy, Selector
from consensus.model.node import NodeCondition
from consensus.model.origin import Once, Origin
from consensus.model.ownership import Ownership
from consensus.model.pipeline import Pipeline, PipelineBuild, PipelineSpec
from consensus.model.pipeline_run import PipelineRun
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.recovery_point import RepositoryAccess
from consensus.model.restore import Restore, RestoreSource, VolumeRestore
from consensus.model.schedule import has_added_form
from consensus.model.service import ServiceCheck, ServicePort
from consensus.model.side_container import SideContainer
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_contents import StackContents
from consensus.model.stack_deploy import DeployPoint, DeploySource, StackDeploy
from consensus.model.strategy import Variant
from consensus.model.task import TaskStatus
from consensus.model.tenant import Tenant
from consensus.model.user import ApiKey, User
from consensus.model.volume import Volume
from consensus.model.volume_group import Failover, PolicyRequest, StoragePoolReport, VolumeGroup, VolumePolicy
from consensus.model.wait import AwaitsDevice, AwaitsMove, AwaitsOperation
from consensus.store.tables import TABLES, find_command_table

LEVEL = 8
"""The latest release supports level 7. Changes before the next release belong to level 8."""
UDP_ALERTS = 8
"""From this level on, a node raises an alert while its gossip works only over TCP."""
RESTIC_FORMAT = 7
"""From this level on, backups store volumes and dumps in restic's format, and restores resume and salvage them."""
NAMES_PER_NAMESPACE = 3
"""From this level on, names are unique in their namespace; before, in the whole cluster. Older versions cannot decode
references such as ``shop/web``."""
TENANTS = 3
"""From this level on, a user of some namespaces cannot preempt containers of others."""
TRACES = 3
"""From this level on, log entries name the trace of their request."""
APP_EVENTS = 3
"""From this level on, the creation and deletion of an app are events, which older versions would not count."""
REPEATED_ROLLBACKS = 3
"""From this level on, a rollback of a deployment that already rolls back is accepted."""
ROLLBACK_SHARES = 8
"""From this level on, a rollback records the serving replicas, which limit the rejected revision's traffic."""
STACK_INTENT = 8
"""From this level on, a stack's alerts and history follow its settings, and settings changes have a conflict rule."""
RETURNS_TO_STANDBY = 3
"""From this level on, a blue-green deployment of the revision that stands by gets its replicas, not new ones."""
DOMAINS_OF_NAMESPACES = 4
"""From this level on, a user of some namespaces cannot add routes to the domains of others."""
ANONYMOUS_VOLUMES = 4
"""From this level on, replicas pass on the data in their images' `VOLUME` paths and in their anonymous volumes."""
PROJECT_MOUNTS = 4
"""From this level on, mounts of stacks and manifests hide the image's files, and config files can be writable."""
VOLUME_COPIES = 4
"""From this level on, the cluster has records of the copies of local volumes' data."""
BOUND_CREDENTIALS = 4
"""From this level on, log entries name the credentials of their request, keys and join tokens end with the key or user
that created them, names of keys are unique for each user, and the scopes of a tenant end with it."""
EXPORTED_AUDIT = 4
"""From this level on, the leader sends the audit log to the target of the logs, and records how far it has come."""
CONFINED_WORKLOADS = 4
"""From this level on, apps, jobs and pipelines note that their author's rights are limited."""
GUARDED_SERVERS = 4
"""From this level on, volumes and backup schedules note that a user without power over nodes has named their server."""
ENDING_APPS = 4
"""From this level on, the cluster records stopped apps, and deployments note that they update a one-shot."""
BACKUP_ADVICE = 4
"""From this level on, the alert about a backup names the command that repeats it."""
GUARDED_PLACEMENT = 4
"""From this level on, workloads with a network policy or `internal` stay off nodes without the overlay."""
DEPLOY_KEYS = 4
"""From this level on, pipelines read repositories over SSH."""
ROUTE_LOGINS = 4
"""From this level on, routes can have a login. Older nodes would drop the field, and serve them to everybody."""
PUBLISH_MODES = 4
"""From this level on, ports have a `mode`, and a change of only that or of `host_address` replaces no replica."""
MEASURED_STATES = 4
"""From this level on, replicas wait for their ports, those without a check have the health `none`, and deployments are
watched after their promotion, during which a further one may begin."""
UNIDENTIFIED_ARCHIVES = 4
"""From this level on, scans record the Java archives that they could not identify."""
CERTIFICATE_DIRECTORIES = 4
"""From this level on, certificates record their ACME server, and only new values of settings end their pauses."""
ORDERED_PUSHES = 4
"""From this level on, a webhook that arrives out of order begins a run with the head of the branch."""
GIT_STACKS = 4
"""From this level on, a pipeline can deploy a stack."""
PATIENT_ROLLOUTS = 6
"""Rollouts record the progress that their deadline needs, hooks have no default timeout, and the single replica of a
compose service that listens on no port stops before its successor starts."""
INFERRED_PORTS = 7
"""Replicas report their ports, and wait for those that they declare or that their predecessors have listened on."""
BUILD_AFFINITY = 6
"""Images record the node that built them, which then builds their next version."""
SUBMITTED_BUILDS = 6
"""The node that builds an image takes its context while the client still sends it."""
GROWING_PROTECTION = 6
"""Policies record whether Hivemind chose the number of copies, and the leader adds replicas to such volumes."""
COMPARED_FAILOVERS = 6
"""A former writer compares its data with the replica that took over, and a stack gets one alert about the result."""
FINDINGS = 5
"""From this level on, tasks have findings, cloud machines a stage, and closed domains their reasons."""
AWAITED_REPLICAS = 5
"""From this level on, a replica on a lost node stays beside its successor until that serves."""
WRITERS_STAY_UP = 5
"""From this level on, a writer's copies can renew its lease, the log bounds their lag, and a writer is also lost when
its pool or its engine is."""
UNDO = 5
"""From this level on, what replaces a volume's data keeps it for a while, and the state has the loads of dumps."""
OBSERVED_SYNC = 5
"""From this level on, the state says when a repository was last read, and which of its files a stack has read."""
WHOLE_DEPLOYS = 5
"""From this level on, a stack has a checkpoint to return to, and a published port changes without new replicas."""
VERIFIED_BACKUPS = 5
"""From this level on, backup schedules can read their backups back."""
INCREMENTAL_BACKUPS = 5
"""From this level on, backup schedules can store only the blocks that have changed."""
COMPARED_AGES = 5
"""From this level on, the cluster alerts about wrong clocks and about disks that went back to an earlier state."""
SECRET_REFERENCES = 5
"""From this level on, nodes expand the references to secret values in commands, variables, labels and checks."""
OWNERS = 5
"""From this level on, whatever acts without a request has an owner, and stops when that person lacks the rights."""
OBSERVED_DOMAINS = 5
"""From this level on, nodes report the responses of domains, and know their pages, compression and HSTS."""
DATABASES = 5
"""From this level on, an app can be a database, whose commits a copy confirms."""
CATALOG = 5
"""From this level on, the cluster keeps collections of templates."""
REHEARSED_UPGRADES = 6
"""From this level on, a major upgrade records what it drops, and is rolled back if the new version does not start.
A restore or an undo of a database restarts the apps that follow it."""
ADAPTED_TEMPLATES = 6
"""From this level on, a stack from a template records its remapped ports, its corrected mounts and its pool."""
RECOVERY_ADVICE = 6
"""From this level on, the state has how far late WAL archives reach, and stored advice for lost data uses them."""
BACKUP_POLICY = 6
"""One policy backs up all stacks into a repository."""
ROLLED_BACK_IMAGES = 6
"""From this level on, the cluster remembers the digests that an app was rolled back from."""
RESTORES = 6
"""The level from which whole stacks are restored."""
STACK_DEPLOYS = 6
"""From this level on, each deploy of a stack is a row, which the leader finishes or rolls back."""
STACK_STATES = 7
"""From this level on, a stack has a row with its current deploy, and migrations belong to their deploy."""
STACK_SETTINGS = 7
"""From this level on, a stack has settings, which every deploy merges into its files."""
ADOPTIONS = 7
"""From this level on, a deploy can adopt a running compose project."""
STORED_RESPONSES = 6
"""From this level on, the cluster stores the responses of requests with an Idempotency-Key."""
DECRYPTED_VALUES = 6
"""From this level on, the stored files of a stack keep decrypted values apart, and have references to them."""
CHECKED_ROLLBACKS = 6
"""From this level on, a failed deployment is not rolled back to ports or routes that are no longer available."""
INPUT_AUTHORS = 6
"""From this level on, the state has the rights of who wrote a secret or config file, and who chose a destination."""
SCHEDULED_SERVICES = 6
"""From this level on, jobs can depend on apps, and a service of a compose file can have a schedule."""
RESTORED_LINES = 6
"""From this level on, a volume records which line of its data a restore has begun."""
STRIPPED_PREFIXES = 6
"""From this level on, a route can strip a part of its path."""
ROUTE_RULES = 6
"""From this level on, a route can have headers, CORS, a rate limit, and patterns that redirect and rewrite."""
OBSERVED_DATABASES = 6
"""From this level on, a database's confirmation ends with its replica, and a failover records that it was lossless."""
DURABLE_RESPONSES = 6
"""From this level on, a route can delay its responses to writes until these are replicated."""
OPERATIONS = 7
"""From this level on, one table decides which long operations may overlap, and the others wait for their turn."""
PARTIAL_PARTITIONS = 7
"""From this level on, voters relay around broken links; these, unreachable nodes and slow disks raise alerts."""
PARTIAL_UNDO = 7
"""Outside the pool, a deploy of a folder keeps only the files that it replaces."""
STARTABLE_SUCCESSORS = 7
"""From this level on, no operation stops a serving replica whose successor could not start."""
GUARDED_BACKUPS = 7
"""From this level on, a policy keeps all recent points, and restore tests that prove nothing raise an alert."""
RECORDED_CHECKS = 8
"""The state has the last check of each stack's recovery points, and alerts about its findings."""
PROJECT_SNAPSHOTS = 8
"""Recovery points have a restic snapshot of their compose project, which an older leader would prune."""
RECORDED_FAILURES = 8
"""From this level on, the state lists the failed backups whose remains a prune may delete."""
DATA_TRANSFERS = 8
"""From this level on, a volume that is added to a stack's service gets the files of the replica that it replaces."""
DATA_HOLDS = 8
"""From this level on, the table of conflicts protects a database that writes outside its volumes."""
SELECTED_FILES = 7
"""From this level on, backups can include host paths, and exclude files by patterns."""
CORRECTED_TIMES = 7
"""From this level on, the timestamps that a wrong clock has dated in the future can be corrected."""
SAFE_RESTARTS = 7
"""From this level on, no move stops a replica that is initializing its data, and such replicas keep their hostname."""
STANDARD_TERMS = 7
"""Refusals and stored alerts have the wording of `STANDARD` in consensus/apply/wording.py."""
ANNOUNCED_SERVERS = 7
"""A node ends a WAL stream's confirmation before it starts another server, so placing one need not."""
SYNC_INTERVALS = 7
VERIFIED_POOLS = 7
IGNORED_FILES = 8
"""A stack's pipeline records the file that its runs ignore, because it is for another build method."""
RECORDED_DATA_IMAGES = 8
"""When an added database's server is deleted, its volume records the image that the data needs."""
STORED_SOURCES = 8
"""Each deploy stores the stack's source and its rendered specs, and the settings no longer record hidden values."""
ADOPTED_PROJECTS = 8
"""A stack records the compose project that it has adopted, whose return raises an alert."""
PREMISES = 8
"""An entry names the rows from which its command was derived, and is refused if one has changed."""
DATABASE_VARIABLES = 8
"""A variable in a stack's settings can name others, and can replace the URL of an added database."""
DATABASE_PASSWORDS = 8
"""The clients of an added database get a new password after its server, and no rollback returns to an older one."""
ONE_VARIABLE_STORE = 8
"""The settings of a git stack have all its variables, and the fields of its pipeline only show them."""
FIELD_SETTINGS = 8
"""A stack's settings can have any field of a service, and services that extend others. Older nodes would drop both."""
BUILD_SETTINGS = 8
"""A stack's settings can say how it is built. Older nodes would drop that."""
COMMANDS_SINCE: Mapping[type[Struct], int] = {
    CreateBackupSchedule: 2,
    UpdateBackupSchedule: 2,
    DeleteBackupSchedule: 2,
    TriggerBackup: 2,
    BeginBackup: 2,
    EndBackup: 2,
    EncryptOverlay: 2,
    ReportPorts: 2,
    AwaitsOperation: OPERATIONS,
    ReportPaths: 3,
    ReportFacts: 3,
    ReportConditions: 3,
    EvacuateNode: 3,
    MarkUnreachable: PARTIAL_PARTITIONS,
    RotateMemberKey: 3,
    UseJoinToken: 3,
    CreateSecret: 3,
    UpdateSecret: 3,
    DeleteSecret: 3,
    CreateConfigFile: 3,
    UpdateConfigFile: 3,
    DeleteConfigFile: 3,
    RecordImageScan: 3,
    PushImage: 3,
    RemoveImageName: 3,
    ReportImageHolders: 3,
    ForgetImages: 3,
    CreateTenant: 3,
    UpdateTenant: 3,
    SuspendTenant: 3,
    AssignNamespace: 3,
    SetMember: 3,
    DeleteTenant: 3,
    AdvancePipelineRun: 3,
    AssignPipelineRun: 3,
    CancelPipelineRun: 3,
    DeletePipeline: 3,
    DeployPipelineRun: 3,
    EndPipelineRun: 3,
    EndPipelineNotice: 3,
    PushToPipeline: 3,
    RerunPipeline: 3,
    SchedulePipeline: 3,
    SetPipelineHook: 3,
    UpdatePipeline: 3,
    TriggerPipeline: 3,
    ChangeSettings: 3,
    RecordSentAlerts: 3,
    CreateCertificate: 3,
    ReplaceCertificate: 3,
    RenewCertificate: 3,
    RequestCertificate: 3,
    ReportOrder: 3,
    IssueCertificate: 3,
    RecordAcmeAccount: 3,
    DeleteCertificate: 3,
    CreateCloudMachine: 3,
    ReportCloudMachine: 3,
    DeleteCloudMachine: 3,
    ForgetCloudMachine: 3,
    ReportNodePool: 3,
    ClaimAnonymousVolumes: 4,
    AdoptAnonymousVolumes: 4,
    EndVolumeAdoption: 4,
    FinishDataTransfer: DATA_TRANSFERS,
    ResetVolume: 4,
    RestoreKeptCopy: 4,
    DeleteKeptCopy: 4,
    ClaimCopy: 4,
    RenewCopy: 4,
    RecordUpdateSnapshot: 4,
    ReportCopies: 4,
    SealMountOptions: 4,
    PinHostKey: DEPLOY_KEYS,
    StopApp: 4,
    BeginSecondFactor: 4,
    ConfirmSecondFactor: 4,
    CountWrongCode: 4,
    RemoveSecondFactor: 4,
    ReplaceRecoveryCodes: 4,
    UseCode: 4,
    MarkAuditExport: 4,
    RollBackPipeline: 4,
    RecordPullRequest: 4,
    EndPreview: 4,
    AdvancePreview: 4,
    StartApp: 4,
    DismissDeployment: 4,
    BeginOperation: OPERATIONS,
    EndOperation: OPERATIONS,
    ResumeOperations: OPERATIONS,
    AdvanceReboot: 4,
    BeginReboot: 4,
    CancelReboot: 4,
    DelayReboot: 4,
    EndReboot: 4,
    ReportDevices: 4,
    SetVolumePolicy: 4,
    BeginHandover: 4,
    CancelHandover: 4,
    PromoteCopy: 4,
    ArrangeGroups: 4,
    BeginFailover: 4,
    CancelFailover: 4,
    DelayFailover: 4,
    DelayHandover: 4,
    FinishFailover: 4,
    ReportPool: 4,
    RecordProviderLogin: 4,
    AssignAddress: 4,
    RecordImageCheck: 4,
    DeployNewImages: 4,
    AnnounceHolder: 4,
    ReportMirror: 4,
    ForgetMirrors: 4,
    ReportFence: 4,
    ExtendLease: 4,
    BoundLags: WRITERS_STAY_UP,
    NoteRoom: WRITERS_STAY_UP,
    SetInSync: DURABLE_RESPONSES,
    AddReplica: GROWING_PROTECTION,
    DelayReplica: GROWING_PROTECTION,
    ReportReversion: COMPARED_AGES,
    RewindSchedules: COMPARED_AGES,
    RewindTimes: CORRECTED_TIMES,
    RewindWaits: 8,
    KeepForUndo: UNDO,
    ReportComparisons: COMPARED_FAILOVERS,
    UndoVolume: UNDO,
    ExpireKeptCopy: UNDO,
    EndDumpLoad: UNDO,
    BeginVerification: VERIFIED_BACKUPS,
    ReportIgnoredFile: IGNORED_FILES,
    ReportPoll: OBSERVED_SYNC,
    WatchStackFiles: OBSERVED_SYNC,
    SetStackCheckpoint: WHOLE_DEPLOYS,
    SetStackRendering: STORED_SOURCES,
    AdvanceRestore: RESTORES,
    BeginFetch: RESTORES,
    BeginRestore: RESTORES,
    BeginSwap: RESTORES,
    FinishSwap: RESTORES,
    PlaceRestore: RESTORES,
    ReleaseRestore: RESTORES,
    ReportFetch: RESTORES,
    ReportHostPath: SELECTED_FILES,
    BeginStackDeploy: STACK_DEPLOYS,
    AdvanceStackDeploy: STACK_DEPLOYS,
    RequestDeployPoint: STACK_DEPLOYS,
    CloseDeployPoint: STACK_DEPLOYS,
    AbortAdoption: ADOPTIONS,
    BindAdoptedVolumes: ADOPTIONS,
    DeleteAdoption: ADOPTIONS,
    ReportAdoptionProgress: ADOPTIONS,
    RevertAdoption: ADOPTIONS,
    StopAdoptedProject: ADOPTIONS,
    CreateClone: RESTORES,
    RequestRestoreTests: RESTORES,
    BeginRestoreTest: RESTORES,
    EndRestoreTest: RESTORES,
    DeleteTestClone: RESTORES,
    SetOwnership: OWNERS,
    ClaimRequest: STORED_RESPONSES,
    StoreResponses: STORED_RESPONSES,
    ReportDomains: OBSERVED_DOMAINS,
    SetDomainPage: OBSERVED_DOMAINS,
    AbortMajorUpgrade: DATABASES,
    BeginMajorUpgrade: DATABASES,
    CompleteMajorUpgrade: REHEARSED_UPGRADES,
    ConfirmWalStream: DATABASES,
    UnconfirmWalStream: OBSERVED_DATABASES,
    FinishMajorUpgrade: DATABASES,
    ForgetDatabase: DATABASES,
    OpenWalStream: DATABASES,
    PassUpgradeCheck: DATABASES,
    ReportArchives: RECOVERY_ADVICE,
    ReportDatabase: DATABASES,
    RestoreDatabase: DATABASES,
    SetCatalogSource: CATALOG,
    DeleteCatalogSource: CATALOG,
    StepCaRotation: 5,
    EndVerification: VERIFIED_BACKUPS,
    SetBackupPolicy: BACKUP_POLICY,
    UpdateBackupPolicy: BACKUP_POLICY,
    DeleteBackupPolicy: BACKUP_POLICY,
    SetStackBackupSettings: BACKUP_POLICY,
    RequestStackBackups: BACKUP_POLICY,
    BeginStackBackup: BACKUP_POLICY,
    EndStackBackup: BACKUP_POLICY,
    ForgetRecoveryPoint: BACKUP_POLICY,
    MarkRepositoryExposed: GUARDED_BACKUPS,
    RecordBackupCheck: RECORDED_CHECKS,
    RecordPointPresence: GUARDED_BACKUPS,
    ForgetStackBackup: BACKUP_POLICY,
    RecordStateUpload: BACKUP_POLICY,
    StopForHandover: 4,
    FinishHandover: 4,
    ReleaseJob: SCHEDULED_SERVICES,
}
"""Commands that were added after level 1. Those that only write a row have the level of its table instead."""
ROWS_SINCE: Mapping[type[Struct], int] = {table.row: table.level for table in TABLES.values() if table.level > 1}
"""The rows of tables that were added after level 1."""
_REPLICA = (
    "hostname",
    "extra_hosts",
    "dns",
    "dns_search",
    "dns_opt",
    "sysctls",
    "networks",
    "internal",
    "network_mode",
    "pid",
    "ipc",
    "fs_group",
    "init_containers",
    "sidecars",
)
FIELDS_SINCE: Mapping[tuple[type[Struct], str], int] = {
    (RevokeToken, "keeps_expired"): CORRECTED_TIMES,
    (Ownership, "chosen_by"): INPUT_AUTHORS,
    (StackDeploy, "adoption"): ADOPTIONS,
    (Adoption, "project"): ADOPTED_PROJECTS,
    (PolicySettings, "keep_hours"): GUARDED_BACKUPS,
    (PolicySettings, "verify_budget_bytes"): GUARDED_BACKUPS,
    (RepositoryAccess, "append_only"): GUARDED_BACKUPS,
    (RestoreTestResult, "total_bytes"): GUARDED_BACKUPS,
    (RestoreTestResult, "cursor"): GUARDED_BACKUPS,
    (RestoreTestResult, "has_failed_start"): GUARDED_BACKUPS,
    (StackBackupSettings, "images"): RESTIC_FORMAT,
    (StackBackupSettings, "include"): SELECTED_FILES,
    (SetStackBackupSettings, "included_by"): SELECTED_FILES,
    (EndStackBackup, "check"): RECORDED_CHECKS,
    (PointReport, "host_paths"): SELECTED_FILES,
    (ReportFetch, "has_kept"): SELECTED_FILES,
    **{(VolumeRestore, name): SELECTED_FILES for name in ("keeps", "has_kept")},
    **{(Restore, name): SELECTED_FILES for name in ("paths", "has_only_paths")},
    **{(PointReport, name): RESTIC_FORMAT for name in ("uncovered", "images")},
    (RestoreSource, "salvages"): RESTIC_FORMAT,
    (Restore, "obstacle"): STARTABLE_SUCCESSORS,
    (StackDeploy, "follows_restore"): OPERATIONS,
    (Restore, "has_stopped"): OPERATIONS,
    (DeploySource, "settings"): STACK_SETTINGS,
    (ReplacedObjects, "settings_version"): STACK_SETTINGS,
    **{(kind, "rendering"): STORED_SOURCES for kind in (ReplacedObjects, StackContents)},
    (StackDeploy, "previous_settings"): STORED_SOURCES,
    (StackDeploy, "replaces"): STORED_SOURCES,
    (DataMount, "skipped"): STACK_STATES,
    (ReplacedObjects, "stopped"): STACK_STATES,
    (StackDeploy, "migrations"): STACK_STATES,
    (DeployPoint, "deploy"): STACK_STATES,
    **{(kind, "completed"): STACK_STATES for kind in (AdvanceStackDeploy, ReplacedObjects, Restore, StackContents)},
    **{(StackContents, name): STACK_STATES for name in ("deploy", "interrupted")},
    (CreateSecret, "author_rights"): INPUT_AUTHORS,
    (UpdateSecret, "author_rights"): INPUT_AUTHORS,
    (CreateConfigFile, "author_rights"): INPUT_AUTHORS,
    (UpdateConfigFile, "author_rights"): INPUT_AUTHORS,
    (UpdateSecret, "approve"): INPUT_AUTHORS,
    (UpdateConfigFile, "approve"): INPUT_AUTHORS,
    (ImageVersion, "built_by"): BUILD_AFFINITY,
    (JobSpec, "depends_on"): SCHEDULED_SERVICES,
    (AppSpec, "autoscale"): 2,
    (AppSpec, "stable_names"): 3,
    (AppSpec, "aliases"): 3,
    (AppSpec, "routes"): 3,
    (AppSpec, "namespace"): 2,
    (AppSpec, "image_digest"): 2,
    (AppSpec, "image_architectures"): 2,
    (AppSpec, "resolve_image"): 2,
    (JobSpec, "namespace"): 2,
    (JobSpec, "image_digest"): 2,
    (JobSpec, "image_architectures"): 2,
    (JobSpec, "resolve_image"): 2,
    (Change, "image_digest"): 2,
    (Change, "image_architectures"): 2,
    (Hook, "image_digest"): 2,
    (Hook, "image_architectures"): 2,
    (Variant, "image_digest"): 2,
    (Variant, "image_architectures"): 2,
    (Volume, "namespace"): 2,
    (CreateService, "namespace"): 2,
    (Origin, "reach"): 2,
    (Origin, "trace"): 3,
    (ExtendOverlay, "ipv6"): 2,
    (RemoveTasks, "preempted_by"): 2,
    (ScaleApp, "previous"): 2,
    (ScaleApp, "reason"): 2,
    **{(kind, name): 3 for kind in (AppSpec, JobSpec) for name in (*ContainerSettings.__struct_fields__, *_REPLICA)},
    (VolumeMount, "shared"): 3,
    (VolumeMount, "sub_path"): 3,
    (VolumeMount, "per_replica"): 3,
    (Port, "name"): 3,
    (Port, "service"): 3,
    (Port, "service_port"): 3,
    (Port, "host_address"): 3,
    (HttpRoute, "login"): ROUTE_LOGINS,
    (HttpRoute, "durable_responses"): DURABLE_RESPONSES,
    (AppSpec, "database"): DATABASES,
    (AppSpec, "without_copy"): DATABASES,
    (PassUpgradeCheck, "warnings"): REHEARSED_UPGRADES,
    (FinishMajorUpgrade, "control_digest"): REHEARSED_UPGRADES,
    (FinishMajorUpgrade, "warnings"): REHEARSED_UPGRADES,
    (HttpRoute, "compress"): OBSERVED_DOMAINS,
    (HttpRoute, "strip_prefix"): STRIPPED_PREFIXES,
    **{(HttpRoute, name): ROUTE_RULES for name in ("headers", "cors", "rate_limit", "redirects", "rewrites")},
    (HttpRoute, "hsts"): OBSERVED_DOMAINS,
    (HttpRoute, "hold_timeout"): 6,
    (HttpRoute, "probe"): OBSERVED_DOMAINS,
    (Port, "mode"): PUBLISH_MODES,
    (ServicePort, "mode"): PUBLISH_MODES,
    (Network, "service_range"): 3,
    (HealthCheck, "disable"): 3,
    (HealthCheck, "grpc"): 3,
    (AdvanceDeployment, "failed_replicas"): 3,
    (CreateDeployment, "reason"): 3,
    (Placement, "waits_for"): 3,
    (TaskReport, "waits_for"): 3,
    (TaskReport, "containers"): 3,
    (Dependency, "restart"): 3,
    (Alert, "kind"): 3,
    (User, "tenant"): 3,
    (Alert, "subject"): 3,
    (NetworkPolicy, "namespace"): 3,
    (NetworkPolicy, "labels"): 3,
    (Selector, "namespace"): 3,
    (Selector, "expressions"): 3,
    **{(kind, "anonymous_volumes"): 4 for kind in (AppSpec, JobSpec, SideContainer)},
    **{(kind, "data_directories"): 4 for kind in (AppSpec, JobSpec, SideContainer)},
    (DataMount, "writable"): 4,
    (VolumeMount, "no_copy"): 4,
    (VolumeMount, "policy"): 4,
    (AppSpec, "image_volumes"): 4,
    **{(ScratchMount, name): 4 for name in ("executable", "mode", "uid", "gid")},
    (AppSpec, "endpoint_mode"): 4,
    (AppSpec, "image_updates"): 4,
    (AppSpec, "virtual_services"): 4,
    **{(kind, "service_links"): 4 for kind in (AppSpec, JobSpec)},
    **{(kind, name): 4 for kind in (AppSpec, JobSpec, SideContainer) for name in ("gpus", "gpu_vendor")},
    (CreateVolume, "engine_name"): 4,
    (CreateVolume, "policy"): 4,
    (BindVolume, "engine_name"): 4,
    (BindVolume, "moved"): 4,
    (Cluster, "earlier_ids"): 4,
    (Cluster, "unguarded"): 4,
    (Cluster, "rehearsal"): 6,
    (Pipeline, "author_rights"): 4,
    (PipelineBuild, "submodules"): 4,
    (PipelineBuild, "lfs"): 4,
    (PipelineBuild, "host_key"): DEPLOY_KEYS,
    (Pipeline, "pinned_host_key"): DEPLOY_KEYS,
    (UpdatePipeline, "author_rights"): 4,
    (PipelineSpec, "stack_config"): 4,
    (Pipeline, "owner"): 4,
    (Pipeline, "preview_of"): 4,
    (Pipeline, "deployed"): GIT_STACKS,
    **{(Pipeline, name): OBSERVED_SYNC for name in ("seen_at_s", "poll_error", "read_paths")},
    (UpdatePipeline, "owner"): 4,
    (UpdatePipeline, "only_variables"): ONE_VARIABLE_STORE,
    (PushToPipeline, "before"): ORDERED_PUSHES,
    (ApiKey, "parent_id"): 4,
    (ApiKey, "tenants"): 4,
    (AuditNote, "key_id"): 4,
    (AuditNote, "key_name"): 4,
    **{(kind, name): 4 for kind in (AuditNote, Origin) for name in ("login", "session_id")},
    (JoinToken, "key_id"): 4,
    (Origin, "key_id"): 4,
    (Origin, "credentials_version"): 4,
    (Origin, "run_id"): 4,
    (Origin, "run_attempt"): 4,
    (UpdateUser, "revoke_keys"): 4,
    (ImageScan, "unidentified"): UNIDENTIFIED_ARCHIVES,
    (Volume, "access"): 4,
    (Volume, "restored_line"): RESTORED_LINES,
    (BackupSpec, "dump"): 4,
    (BackupSpec, "approval"): 4,
    (S3Target, "guarded"): 4,
    (S3Target, "addressing_style"): 4,
    (EmailTarget, "oauth2"): 4,
    (Certificate, "directory"): 4,
    (IssueCertificate, "directory"): 4,
    (TaskStatus, "findings"): FINDINGS,
    (TaskStatus, "excused_restarts"): 6,
    (TaskStatus, "listens"): PATIENT_ROLLOUTS,
    (TaskStatus, "ports"): INFERRED_PORTS,
    (FinishFailover, "whole_databases"): OBSERVED_DATABASES,
    (FinishFailover, "snapshots"): COMPARED_FAILOVERS,
    (Clone, "copied"): STACK_STATES,
    (VolumePolicy, "sync_interval_s"): SYNC_INTERVALS,
    (PolicyRequest, "sync_interval"): SYNC_INTERVALS,
    (Pipeline, "ignored_file"): IGNORED_FILES,
    (Pipeline, "installed"): STACK_STATES,
    (PipelineRun, "deployed_by"): STACK_INTENT,
    (PipelineStack, "poll_until_webhook"): 7,
    **{(kind, "position"): STACK_STATES for kind in (PipelineRun, Restore)},
    (VolumePolicy, "auto_copies"): GROWING_PROTECTION,
    (VolumePolicy, "growth_problem"): GROWING_PROTECTION,
    (NodeCondition, "domains"): FINDINGS,
    (CloudMachine, "stage"): FINDINGS,
    (CloudMachine, "failure"): FINDINGS,
    (ReportCloudMachine, "stage"): FINDINGS,
    (StoragePoolReport, "damage"): VERIFIED_POOLS,
    (StoragePoolReport, "has_failed"): WRITERS_STAY_UP,
    **{(kind, "lacks_copy"): WRITERS_STAY_UP for kind in (DelayFailover, Failover)},
    **{(VolumeGroup, name): WRITERS_STAY_UP for name in ("lag_bounds", "no_room", "former_addresses")},
    (BindVolume, "cause"): UNDO,
    (KeepForUndo, "is_partial"): PARTIAL_UNDO,
    (RenewCopy, "load"): UNDO,
    (RemoveNode, "unless_last"): 5,
    (StartNode, "not_serving"): AWAITED_REPLICAS,
    (CancelPipelineRun, "message"): WHOLE_DEPLOYS,
    (EndBackup, "stored_number"): COMPARED_AGES,
    (CreateBackupSchedule, "run_now"): ADAPTED_TEMPLATES,
    (BackupSpec, "verify_schedule"): VERIFIED_BACKUPS,
    (BackupSpec, "incremental"): INCREMENTAL_BACKUPS,
    (DeleteUser, "heir"): OWNERS,
    (Origin, "objects"): OWNERS,
    (Origin, "premises"): PREMISES,
    (Once, "context"): STORED_RESPONSES,
    (AuditNote, "objects"): OWNERS,
    (Tenant, "payer"): OWNERS,
    **{(AlertReceiver, name): 5 for name in ("discord", "telegram", "ntfy", "heartbeat")},
    (Cluster, "ca_rotation"): 5,
}
"""Fields, by struct and name, that were added after level 1. A command needs their level only if it sets them."""
TYPES_SINCE: Mapping[tuple[type[Struct], str], tuple[type | UnionType, int]] = {
    (HealthCheck, "command"): (list, 3),
    (HttpProbe, "port"): (str, 3),
    (TcpProbe, "port"): (str, 3),
    (ServiceCheck, "port"): (str, 3),
    (ServicePort, "target_port"): (str, 3),
    (Placement, "waits_for"): (AwaitsDevice | AwaitsMove, 4),
}
"""Fields, by struct and name, that may have values of another type since a later level than that of the field."""
ALERT_KINDS_SINCE: Mapping[str, int] = {
    AlertKind.DATA_LEFT_BEHIND: 4,
    AlertKind.PART_FAILED: 4,
    AlertKind.NODE_PROBLEM: 7,
    AlertKind.ADDRESS_STUCK: 4,
    AlertKind.VOLUME_MISSING: 4,
    AlertKind.COPY_KEPT: 4,
    AlertKind.NO_ISOLATION: 4,
    AlertKind.JOB_FAILED: 4,
    AlertKind.REBOOT_FAILED: 4,
    AlertKind.NEW_IMAGE: 4,
    AlertKind.IMAGE_CHECK_FAILED: 4,
    AlertKind.VOLUME_FULL: 4,
    AlertKind.COPY_LATE: 4,
    AlertKind.ADDRESS_UNHELD: 4,
    AlertKind.ADDRESS_CONTESTED: 4,
    AlertKind.COPY_MISSING: 4,
    AlertKind.FAILOVER_WAITS: 4,
    AlertKind.QUORUM_LOST: PARTIAL_PARTITIONS,
    AlertKind.NODE_UNREACHABLE: PARTIAL_PARTITIONS,
    AlertKind.LINK_BROKEN: PARTIAL_PARTITIONS,
    AlertKind.UDP_BLOCKED: UDP_ALERTS,
    AlertKind.DISK_SLOW: PARTIAL_PARTITIONS,
    AlertKind.POOL_FAILED: WRITERS_STAY_UP,
    AlertKind.POOL_DAMAGED: VERIFIED_POOLS,
    AlertKind.VOLUME_DAMAGED: VERIFIED_POOLS,
    AlertKind.RESTORE_FAILED: UNDO,
    AlertKind.BACKUP_UNREADABLE: VERIFIED_BACKUPS,
    AlertKind.DISK_REVERTED: COMPARED_AGES,
    AlertKind.NODE_CLONED: 7,
    AlertKind.FUTURE_TIMESTAMPS: 8,
    AlertKind.CLOCK_WRONG: COMPARED_AGES,
    AlertKind.POLL_FAILED: OBSERVED_SYNC,
    AlertKind.OWNER_LOST: OWNERS,
    AlertKind.SITE_FAILING: OBSERVED_DOMAINS,
    AlertKind.DOMAIN_UNSERVED: STACK_INTENT,
    AlertKind.COMMITS_UNCONFIRMED: DATABASES,
    AlertKind.RESPONSES_UNCONFIRMED: DURABLE_RESPONSES,
    AlertKind.ARCHIVE_LATE: DATABASES,
    AlertKind.ARCHIVE_GAP: DATABASES,
    AlertKind.DATABASE_AT_RISK: OBSERVED_DATABASES,
    AlertKind.REHEARSAL: 6,
    AlertKind.UNRESOLVED_SECRET: 6,
    AlertKind.DATA_OUTSIDE_VOLUME: DATA_HOLDS,
    AlertKind.PROJECT_RETURNED: ADOPTED_PROJECTS,
    AlertKind.DAEMON_RESTARTING: 6,
    AlertKind.STACK_BACKUP_FAILED: BACKUP_POLICY,
    AlertKind.BACKUP_DAMAGED: RECORDED_CHECKS,
    AlertKind.BACKUP_ORPHANED: RECORDED_CHECKS,
    AlertKind.OUT_OF_MEMORY: 6,
    AlertKind.RESTORE_TEST_FAILED: 6,
    AlertKind.TARGET_SHARED: 6,
    AlertKind.OPERATION_WAITS: OPERATIONS,
}
"""Kinds of alerts that were added after level 3. Below their level, only the id of an alert names its kind."""
VALUES_SINCE: Mapping[tuple[type[Struct], str], Mapping[str, int]] = {
    (Dependency, "condition"): {"completed": 3},
    (Volume, "type"): {"folder": 5},
    (PipelineStack, "format"): {"dockerfile": 7},
    (TaskFinding, "kind"): {"inferred_port": INFERRED_PORTS},
    (FoundCopy, "reason"): {"newer": COMPARED_AGES},
    (Alert, "kind"): ALERT_KINDS_SINCE,
    (Silence, "kind"): ALERT_KINDS_SINCE,
    (NodeCondition, "kind"): {"domains_closed": 3, "no_isolation": 4, "no_memory_limits": 4, "unreachable": 7},
}
"""Values of fields that older versions do not know."""
ITEMS_SINCE: Mapping[tuple[type[Struct], str], tuple[Callable[[Any], bool], int]] = {
    (kind, "devices"): (is_cdi_name, 4) for kind in (AppSpec, JobSpec, SideContainer)
}
"""Lists that may have items of a form that older versions refuse, each with the test for this form."""
FORMS_SINCE: Mapping[tuple[type[Struct], str], tuple[Callable[[Any], bool], int]] = dict.fromkeys(
    (*((kind, "schedule") for kind in (BackupSpec, JobSpec, PipelineTriggers)), (BackupSpec, "verify_schedule")),
    (has_added_form, 5),
)
"""Texts that may have a form which older versions cannot read, each with the test for this form."""


def compute_level(command: Struct, origin: Origin | None = None) -> int:
    """Return the level that a cluster needs to apply `command`.

    Founding a cluster needs none, because it sets the level.
    """
    if isinstance(command, FoundCluster):
        return 1
    return max(_compute_value_level(command), _compute_value_level(origin))


def get_first_level(kind: type[Struct]) -> int:
    """Return the level in which a command, or a struct inside a command, was added."""
    if issubclass(kind, CreateRow | UpdateRow | DeleteRow):
        return find_command_table(kind).level
    return COMMANDS_SINCE.get(kind) or ROWS_SINCE.get(kind, 1)


def _compute_value_level(value: Any) -> int:
    if isinstance(value, Struct):
        kind = type(value)
        level, relevant = _describe_struct(kind)
        for name, default, is_reference in relevant:
            inner = getattr(value, name)
            if inner != default:
                level = max(level, _compute_field_level((kind, name), inner), _compute_value_level(inner))
                if is_reference and "/" in inner:
                    level = max(level, NAMES_PER_NAMESPACE)
        return level
    if isinstance(value, (list, tuple, dict)):
        return max(map(_compute_value_level, value.values() if isinstance(value, dict) else value), default=1)
    return 1


def _compute_field_level(field: tuple[type[Struct], str], value: Any) -> int:
    """Return the level that a field needs to have `value`, whatever the structs inside the value need."""
    level = FIELDS_SINCE.get(field, 1)
    if field in TYPES_SINCE and isinstance(value, TYPES_SINCE[field][0]):
        level = max(level, TYPES_SINCE[field][1])
    if field in VALUES_SINCE:
        level = max(level, VALUES_SINCE[field].get(value, 1))
    if field in ITEMS_SINCE and any(map(ITEMS_SINCE[field][0], value)):
        level = max(level, ITEMS_SINCE[field][1])
    if field in FORMS_SINCE and FORMS_SINCE[field][0](value):
        level = max(level, FORMS_SINCE[field][1])
    return level


@cache
def _describe_struct(kind: type[Struct]) -> tuple[int, list[tuple[str, Any, bool]]]:
    """Return the first level of `kind`, and its fields that are new, are references to rows, or whose values can
    contain new structs, fields or references. Each has its name, its default, and whether it is a reference.

    Other fields are skipped, because batches have hundreds of reports or placements.
    """
    newer = {*FIELDS_SINCE, *TYPES_SINCE, *VALUES_SINCE, *ITEMS_SINCE, *FORMS_SINCE}
    kinds = frozenset((*COMMANDS_SINCE, *ROWS_SINCE, *(owner for owner, _ in newer)))

    def is_relevant(inner: type[Struct]) -> bool:
        return inner in kinds or any(field.is_reference for field in list_fields(inner))

    return get_first_level(kind), [
        (field.name, field.default, field.is_reference)
        for field in list_fields(kind)
        if (kind, field.name) in newer or field.is_reference or may_contain(field.structs, is_relevant)
    ]


def describe_unknown_level(level: int, what: str) -> str:
    """Return the message for `what`, if it needs a higher level than this version supports."""
    return f"{what} needs feature level {level}, and this version knows {LEVEL}: upgrade this node"
