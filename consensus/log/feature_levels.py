"""Feature levels: version gates that keep rolling upgrades safe in a mixed-version cluster.

A command must not enter the Raft log until every node can apply it. Each version supports all levels up to `LEVEL`. The
cluster has an agreed level that all of its nodes support, and refuses commands that need a higher one. After the last
node is upgraded, the leader raises the cluster's level (hivemind/orchestrator/nodes/feature_level.py). From then on,
nodes that do not support it cannot join. Each named constant here is the level that enables one feature.

A new command, or a new field that changes a command's effect, needs a higher `LEVEL` than the latest release, and an
entry in `COMMANDS_SINCE` or `FIELDS_SINCE`. A field that is only stored and displayed needs no entry, but older
versions drop it. The tests fail until the field is also listed under its level in tests/consensus/entry_fields.py.

A new field of a stored struct needs a default and `omit_defaults`, so that rows without it keep their bytes
(replica/row_encoding.py).

Commands that the daemon proposes automatically, such as reports and placements, must leave new fields at their defaults
while `state.feature_level` is lower. Otherwise they would be refused during an upgrade. An entry must have the same
effect in every version: if the effect of an old command changes, `apply` must check `draft.state.feature_level`.
"""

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
    KeepStackRendering,
    RecordStackStop,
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
from consensus.commands.app import DeleteApp, ScaleApp, StartApp, StopApp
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
from consensus.commands.cluster import FoundCluster, RotateMemberKey, StartEpoch, StepCaRotation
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
from consensus.commands.host_path_home import AllowHostPathFailover, MoveHostPath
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
    BindSource,
    BindVolume,
    ClaimCopy,
    CreateVolume,
    DeleteKeptCopy,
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
from consensus.log.struct_fields import contains_matching_struct, list_fields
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
from consensus.model.compose_adoption import Adoption
from consensus.model.container_findings import TaskFinding
from consensus.model.container_settings import ContainerSettings
from consensus.model.cron_schedule import uses_kubernetes_cron_syntax
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change
from consensus.model.deployment_hook import Hook
from consensus.model.devices import is_cdi_name
from consensus.model.health_check import HealthCheck, HttpProbe, TcpProbe
from consensus.model.http_route import HttpRoute
from consensus.model.image_scan import ImageScan
from consensus.model.job import JobSpec
from consensus.model.join_token import JoinToken
from consensus.model.mounts import DataMount, ScratchMount, VolumeMount
from consensus.model.network_policy import NetworkPolicy, Selector
from consensus.model.node import NodeCondition
from consensus.model.operation import Operation
from consensus.model.overlay_network import Network, OverlayReport
from consensus.model.ownership import Ownership
from consensus.model.pipeline import Pipeline, PipelineBuild, PipelineSpec
from consensus.model.pipeline_run import PipelineRun
from consensus.model.pipeline_stack import DeployedCommit, PipelineStack
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.recovery_point import RepositoryAccess
from consensus.model.request_origin import Once, Origin
from consensus.model.restore import PathRestore, Restore, RestoreSource, VolumeRestore
from consensus.model.service import ServiceCheck, ServicePort
from consensus.model.side_container import SideContainer
from consensus.model.stack_backup_contents import StackContents
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeployPoint, DeploySource, StackDeploy
from consensus.model.stack_rendering import StoredSource
from consensus.model.task import TaskStatus
from consensus.model.task_wait_reasons import AwaitsDevice, AwaitsMove, AwaitsOperation
from consensus.model.tenant import HistoryStart, Tenant
from consensus.model.update_strategy import Variant
from consensus.model.user import ApiKey, User
from consensus.model.volume import Volume
from consensus.model.volume_copies import FoundCopy
from consensus.model.volume_group import Failover, PolicyRequest, StoragePoolReport, VolumeGroup, VolumePolicy
from consensus.store.tables import TABLES, find_command_table

LEVEL = 10
"""The highest feature level that this version supports.

The latest release supports level 9. Changes before the next release belong to level 10.
"""
OLDEST_LEVEL = 9
"""The oldest feature level from which a rolling upgrade is guaranteed. Stored data of every level stays readable."""
MIGRATION_RECORDS = 9
"""From this level on, data records which versions of a migration have started on it, and older ones are skipped."""
SAVED_GIT_SOURCES = 9
"""From this level on, recovery points name a git stack's repository, and a restore remembers to reconnect it."""
STORED_DECISIONS = 9
"""From this level on, rows record log positions and other facts that were inferred from timestamps or messages."""
RESUMED_BACKUPS = 9
"""From this level on, a disabled backup policy's settings and the exposure of former repositories are kept."""
SUPERSEDED_RUN_ALERTS = 9
"""From this level on, the successful deploy of a cancelled run resolves the alert about an earlier failed run."""
PHP_AND_HUGO_BUILDS = 9
"""From this level on, a stack's build method can be `php` or `hugo`, and its build settings can have `discard_paths`.

Older nodes could not read those settings.
"""
SOURCE_HOMES = 9
"""From this level on, a volume records the mounted sources whose data it holds."""
HOST_PATH_HOMES = 9
"""From this level on, a written host path has a recorded home, to which its users are pinned."""
EARLIER_DEPLOYMENTS = 9
"""From this level on, a new app does not inherit the deployments of a deleted app with the same name."""
NAME_CHANGES = 9
"""From this level on, the deletion of a name that also exists in another namespace is recorded."""
FRESH_IDEMPOTENCY_KEYS = 9
"""From this level on, a new user does not inherit the idempotency keys of a deleted user with the same name."""
NAME_CLAIMS = 9
"""From this level on, a name on a shared network stays with the namespace that had it first."""
RECORDED_RECOVERIES = 9
"""From this level on, a forced recovery records the nodes that have yet to rejoin, and advances the API's index."""
PARTIAL_RESTORES = 9
"""From this level on, a restore can replace only some of a stack's data, and an undo skips unreachable data."""
INVENTORIES = 9
"""From this level on, backups write inventories, which an older node would not update when it deletes a point."""
RECOVERY_GAP_ALERTS = 9
"""From this level on, a disaster recovery that loses archived commits raises an alert."""
REDIRECT_ADVICE = 9
"""From this level on, the alert about an unserved redirect advises a command without a port."""
DEPLOY_STEPS = 9
"""From this level on, a stack deploy records when each of its steps began."""
QUEUED_ROLLBACK_FILES = 9
"""From this level on, a queued rollback records the versions of the files and settings that it restores."""
UNPINNED_FINGERPRINTS = 9
"""From this level on, the fingerprints of a git stack omit the versions of secrets that the cluster chooses."""
CORRECTED_CHECKPOINTS = 9
"""From this level on, a checkpoint stops assuming the result of an earlier deploy's rollout once that has failed."""
NAMESPACE_OWNERSHIPS = 9
"""From this level on, each ownership of a namespace has an ID, which the data that can outlive its owner carries."""
UDP_ALERTS = 8
"""From this level on, a node raises an alert while its gossip works only over TCP."""
RESTIC_FORMAT = 7
"""From this level on, backups store volumes and dumps in restic's format.

A restore from such a backup can be resumed, and can salvage data if the backup is damaged.
"""
NAMES_PER_NAMESPACE = 3
"""From this level on, names are unique per namespace instead of cluster-wide.

Older versions cannot decode references such as ``shop/web``.
"""
TENANTS = 3
"""From this level on, a user limited to some namespaces cannot preempt containers in other namespaces."""
TRACES = 3
"""From this level on, log entries carry the trace context of their request."""
APP_EVENTS = 3
"""From this level on, creating or deleting an app emits an event, which older versions would not count."""
REPEATED_ROLLBACKS = 3
"""From this level on, a request to roll back a deployment that is already rolling back is accepted."""
ROLLBACK_SHARES = 8
"""From this level on, a rollback records the serving replicas, to limit traffic to the failed revision."""
STACK_INTENT = 8
"""From this level on, a stack's alerts and history are derived from its stored settings.

A fixed rule also resolves conflicting changes to those settings.
"""
RETURNS_TO_STANDBY = 3
"""From this level on, a blue-green deployment back to the standby (previous) revision reuses its replicas."""
DOMAINS_OF_NAMESPACES = 4
"""From this level on, a user limited to some namespaces cannot route other namespaces' domains."""
ANONYMOUS_VOLUMES = 4
"""From this level on, a replacement replica inherits the data in `VOLUME` paths and anonymous volumes."""
PROJECT_MOUNTS = 4
"""From this level on, mounts in stacks and manifests hide the image's files at their path.

Config files can also be mounted writable.
"""
VOLUME_COPIES = 4
"""From this level on, the cluster tracks the copies of each local volume's data."""
BOUND_CREDENTIALS = 4
"""From this level on, credentials are bound to their creator.

Log entries record the credentials of their request. API keys and join tokens are revoked together with the key or user
that created them. Key names are unique per user, and a tenant's scopes are revoked when the tenant is deleted.
"""
EXPORTED_AUDIT = 4
"""From this level on, the leader exports the audit log to the log destination, and records its progress."""
CONFINED_WORKLOADS = 4
"""From this level on, apps, jobs and pipelines record that their author has limited permissions."""
GUARDED_SERVERS = 4
"""From this level on, volumes and backup schedules record if an unprivileged user chose their server.

Unprivileged means without permissions over nodes.
"""
ENDING_APPS = 4
"""From this level on, the cluster records stopped apps, and whether a deployment updates a one-shot app."""
BACKUP_ADVICE = 4
"""From this level on, a backup alert includes the command that retries the backup."""
GUARDED_PLACEMENT = 4
"""From this level on, `internal` workloads and workloads with a network policy need an overlay network node."""
DEPLOY_KEYS = 4
"""From this level on, pipelines can clone repositories over SSH."""
ROUTE_LOGINS = 4
"""From this level on, routes can require a login. Older nodes would drop the field and serve everybody."""
PUBLISH_MODES = 4
"""From this level on, ports have a `mode`. Changing only `mode` or `host_address` replaces no replica."""
MEASURED_STATES = 4
"""From this level on, replica readiness is measured more closely.

Replicas are not ready until they listen on their ports, and replicas without a health check have the health `none`.
Deployments are monitored after their promotion, and a new deployment may start during that time.
"""
UNIDENTIFIED_ARCHIVES = 4
"""From this level on, image scans record the Java archives that they could not identify."""
CERTIFICATE_DIRECTORIES = 4
"""From this level on, certificates record their ACME server.

Their retry backoff is reset only when a setting gets a new value.
"""
ORDERED_PUSHES = 4
"""From this level on, a webhook that arrives out of order starts a run at the head of the branch."""
GIT_STACKS = 4
"""From this level on, a pipeline can deploy a stack."""
PATIENT_ROLLOUTS = 6
"""From this level on, rollouts record their progress, against which their deadline is measured.

Also, hooks have no default timeout, and the only replica of a Compose service that listens on no port is stopped before
its replacement starts.
"""
INFERRED_PORTS = 7
"""From this level on, replicas report the ports that they listen on.

A replica waits for the ports that it declares or that its predecessors listened on.
"""
BUILD_AFFINITY = 6
"""From this level on, an image records the node that built it, which then builds its next version."""
SUBMITTED_BUILDS = 6
"""From this level on, the build node receives the build context while the client is still uploading it."""
GROWING_PROTECTION = 6
"""From this level on, a volume policy records whether its number of copies was chosen automatically.

If so, the leader may add mirrors (copies on other nodes) to the volume.
"""
COMPARED_FAILOVERS = 6
"""From this level on, after a volume failover, the node that used to write the volume compares its data with the copy
that took over.

The stack gets one alert with the result.
"""
FINDINGS = 5
"""From this level on, more diagnostics are stored.

Tasks report findings (detected problems), cloud machines report their provisioning stage, and a node that cannot serve
a domain reports the reason.
"""
AWAITED_REPLICAS = 5
"""From this level on, a replica on a lost node is kept until its replacement is serving."""
WRITERS_STAY_UP = 5
"""From this level on, a replicated volume's mirrors can renew the lease of its writer node.

The log also bounds the mirrors' lag, and a writer counts as lost when its storage pool or container engine fails.
"""
UNDO = 5
"""From this level on, operations that replace a volume's data keep the old data for a while, for undo.

The state also tracks the loading of database dumps.
"""
OBSERVED_SYNC = 5
"""From this level on, the state records when a Git repository was last polled, and the files a stack read."""
WHOLE_DEPLOYS = 5
"""From this level on, a stack has a rollback checkpoint, and a published port changes without new replicas."""
VERIFIED_BACKUPS = 5
"""From this level on, backup schedules can verify their backups by reading them back."""
INCREMENTAL_BACKUPS = 5
"""From this level on, backup schedules can store only the blocks that have changed."""
COMPARED_AGES = 5
"""From this level on, the cluster alerts on wrong clocks and on disks that reverted to an earlier state."""
SECRET_REFERENCES = 5
"""From this level on, nodes expand secret references in commands, variables, labels and health checks."""
OWNERS = 5
"""From this level on, automated objects such as pipelines have an owner, and stop if the owner loses permission."""
OBSERVED_DOMAINS = 5
"""From this level on, nodes report how domains respond, and support domain pages, compression and HSTS."""
DATABASES = 5
"""From this level on, an app can be a database whose commits are confirmed by a synchronous standby."""
CATALOG = 5
"""From this level on, the cluster stores template catalogs."""
REHEARSED_UPGRADES = 6
"""From this level on, a major database upgrade is rolled back if the new version does not start.

The upgrade also records warnings about anything that it does not carry over. Restoring a database, or undoing a
restore, restarts the apps that depend on it.
"""
ADAPTED_TEMPLATES = 6
"""From this level on, a stack from a template records its remapped ports, corrected mounts and pool."""
RECOVERY_ADVICE = 6
"""From this level on, the state records up to which time each lagging WAL archive is complete, for advice after data
loss.
"""
BACKUP_POLICY = 6
"""From this level on, a single policy can back up all stacks into a repository."""
ROLLED_BACK_IMAGES = 6
"""From this level on, the cluster records the image digests that an app was rolled back from."""
RESTORES = 6
"""From this level on, whole stacks can be restored from a backup."""
STACK_DEPLOYS = 6
"""From this level on, each stack deploy is stored as a row, which the leader completes or rolls back."""
STACK_STATES = 7
"""From this level on, a stack has a row with its current deploy, and migrations belong to their deploy."""
STACK_SETTINGS = 7
"""From this level on, a stack has settings, which every deploy merges into its files."""
ADOPTIONS = 7
"""From this level on, a deploy can take over a running Compose project."""
STORED_RESPONSES = 6
"""From this level on, the cluster stores the responses of requests with an Idempotency-Key."""
DECRYPTED_VALUES = 6
"""From this level on, a stack's stored files hold references to decrypted values, which are kept separately."""
CHECKED_ROLLBACKS = 6
"""From this level on, a failed deployment is not rolled back to ports or routes that are no longer available."""
INPUT_AUTHORS = 6
"""From this level on, the state records the permissions of the author of each secret and config file.

The state also records who chose the destination to which an object sends data.
"""
SCHEDULED_SERVICES = 6
"""From this level on, jobs can depend on apps, and a service of a compose file can have a schedule."""
RESTORED_LINES = 6
"""From this level on, a volume records the new lineage (history of its data) that a restore started."""
STRIPPED_PREFIXES = 6
"""From this level on, a route can strip a part of its path."""
ROUTE_RULES = 6
"""From this level on, a route can have headers, CORS, a rate limit, and redirect and rewrite patterns."""
OBSERVED_DATABASES = 6
"""From this level on, a database's standby no longer counts as synchronous once the database's container ends.

A failover also records whether it was lossless.
"""
DURABLE_RESPONSES = 6
"""From this level on, a route can hold back responses to writes until the writes are replicated."""
OPERATIONS = 7
"""From this level on, a conflict table decides which long operations may overlap and which must wait."""
PARTIAL_PARTITIONS = 7
"""From this level on, voters relay Raft messages around broken links.

Broken links, unreachable nodes and slow disks also raise alerts.
"""
PARTIAL_UNDO = 7
"""From this level on, deploying a folder outside the storage pool keeps only the replaced files for undo."""
STARTABLE_SUCCESSORS = 7
"""From this level on, no operation stops a serving replica if its replacement would be unable to start."""
GUARDED_BACKUPS = 7
"""From this level on, a backup policy keeps all recent recovery points.

Inconclusive restore tests also raise an alert.
"""
RECORDED_CHECKS = 8
"""From this level on, the state records the last check of each stack's recovery points, with alerts."""
PROJECT_SNAPSHOTS = 8
"""From this level on, recovery points include a restic snapshot of their Compose project.

An older leader would prune that snapshot.
"""
RECORDED_FAILURES = 8
"""From this level on, the state lists the failed backups whose leftover data a prune may delete."""
DATA_TRANSFERS = 8
"""From this level on, a volume added to a stack's service is filled from the replica being replaced."""
RECOVERY_EPOCHS = 8
"""From this level on, a forced recovery starts a new epoch of event IDs."""
HISTORY_STARTS = 8
"""From this level on, a tenant that receives an empty namespace cannot read its earlier logs, events and metrics."""
HOST_PATH_MOVES = 8
"""From this level on, a hostpath volume can be assigned to another node if its own node is gone."""
DATA_HOLDS = 8
"""From this level on, the operation conflict table protects a database that writes outside its volumes."""
SELECTED_FILES = 7
"""From this level on, backups can include host paths, and exclude files by patterns."""
CORRECTED_TIMES = 7
"""From this level on, future timestamps written by a wrong clock can be corrected."""
SAFE_RESTARTS = 7
"""From this level on, moves do not stop a replica that is initializing its data.

Such replicas also keep their hostname.
"""
STANDARD_TERMS = 7
"""From this level on, refusals and stored alerts use the `STANDARD` wording in consensus/apply/message_wording.py."""
ANNOUNCED_SERVERS = 7
"""From this level on, a node marks a database's standby as no longer synchronous before it starts a new server.

So the command that places the server on a node no longer has to do that.
"""
SYNC_INTERVALS = 7
VERIFIED_POOLS = 7
IGNORED_FILES = 8
"""From this level on, a stack's pipeline records a file that it ignores as meant for another build method."""
RECORDED_DATA_IMAGES = 8
"""From this level on, deleting an added database's server records on its volume which image the data needs."""
STORED_SOURCES = 8
"""From this level on, each deploy stores the stack's source and its rendered specs.

The settings no longer record hidden values.
"""
ADOPTED_PROJECTS = 8
"""From this level on, a stack records the Compose project that it took over, and alerts if it runs again."""
PREMISES = 8
"""From this level on, an entry lists the rows that its command was derived from, as preconditions.

The entry is refused if one of those rows has changed.
"""
DATABASE_VARIABLES = 8
"""From this level on, a stack variable can reference other variables, and replace an added database's URL."""
DATABASE_PASSWORDS = 8
"""From this level on, an added database's new password reaches its server before its clients.

A rollback never returns to an older password.
"""
ONE_VARIABLE_STORE = 8
"""From this level on, a Git stack's variables are stored only in its settings, and its pipeline shows a copy of
them.
"""
FIELD_SETTINGS = 8
"""From this level on, a stack's settings can set any service field, and define services that extend others.

Older nodes would drop both.
"""
PAUSES = 9
"""Stacks record the services that a user has paused, and automatic deploys leave these stopped."""
BUILD_SETTINGS = 8
"""From this level on, a stack's settings can specify how it is built. Older nodes would drop that."""
LOST_ATTEMPTS = 9
"""From this level on, a run records the attempts whose logs are on a lost node."""
REMOVABLE_SERVICE_CHECKS = 9
"""From this level on, the health check of a service can be removed."""
JOB_MOUNT_PINS = 9
"""From this level on, a rollback also returns scheduled jobs to earlier versions of secrets and config files."""
INITIAL_SYNCS = 9
"""A folder sync can fill a volume that has no node yet."""
ROUTED_ACCESS = 9
"""A setting admits machines that route to containers, and upgraded nodes report that they still admit all."""
ROUTE_TLS_CHOICES = 9
"""From this level on, the refusal of a route's unknown certificate lists the valid values."""
SECRET_VALUE_DEPLOYS = 9
"""From this level on, a change of only a secret's value counts as a deploy for a rollback with data."""
KEPT_SECRETS = 9
"""From this level on, a rollback can keep the current secrets. An older leader would drop that from a queued one."""
CHECKED_PENDING_DEPLOYMENTS = 9
"""From this level on, a deployment that could never be executed is refused when it is created."""
REMOVED_VOLUMES = 9
"""From this level on, a rollback gives a deleted service its anonymous volumes back."""
STOPPED_VOLUME_USERS = 9
"""From this level on, the forced deletion of a volume stops the tasks that mount it."""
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
    AllowHostPathFailover: HOST_PATH_HOMES,
    MoveHostPath: HOST_PATH_HOMES,
    ResetVolume: 4,
    RestoreKeptCopy: 4,
    DeleteKeptCopy: 4,
    ClaimCopy: 4,
    RenewCopy: 4,
    RecordUpdateSnapshot: 4,
    ReportCopies: 4,
    SealMountOptions: 4,
    **dict.fromkeys((RecordSources, BindSource, SeparateSource), SOURCE_HOMES),
    PinHostKey: DEPLOY_KEYS,
    ShareVolume: SOURCE_HOMES,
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
    StartEpoch: RECOVERY_EPOCHS,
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
    KeepStackRendering: PHP_AND_HUGO_BUILDS,
    RecordStackStop: PAUSES,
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
"""The level of each command added after level 1. Commands that only write a row use their table's level."""
ROWS_SINCE: Mapping[type[Struct], int] = {table.row: table.level for table in TABLES.values() if table.level > 1}
"""The level of each row type whose table was added after level 1."""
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
    (Placement, "migrates"): MIGRATION_RECORDS,
    (StoredSource, "is_php_site"): PHP_AND_HUGO_BUILDS,
    (DeleteApp, "discards_files"): PHP_AND_HUGO_BUILDS,
    (PointReport, "omission"): PHP_AND_HUGO_BUILDS,
    (AdvanceStackDeploy, "cancels"): STORED_DECISIONS,
    (StackDeploy, "is_cancelled"): STORED_DECISIONS,
    (StackDeploy, "steps"): DEPLOY_STEPS,
    (CreateDeployment, "triggers"): STORED_DECISIONS,
    (Certificate, "release"): STORED_DECISIONS,
    (StackContents, "certificate_releases"): STORED_DECISIONS,
    (EndPipelineRun, "failure"): STORED_DECISIONS,
    (DeployedCommit, "index"): STORED_DECISIONS,
    (Pipeline, "updated_index"): STORED_DECISIONS,
    (Restore, "swapped_index"): STORED_DECISIONS,
    (Volume, "created_index"): STORED_DECISIONS,
    **{(StackDeploy, name): STORED_DECISIONS for name in ("created_index", "finished_index", "secret_versions")},
    (ReportPaths, "kinds"): HOST_PATH_HOMES,
    (PathRestore, "former_home"): HOST_PATH_HOMES,
    (Operation, "holds_tasks"): SOURCE_HOMES,
    (Volume, "migrations"): MIGRATION_RECORDS,
    (Volume, "sources"): SOURCE_HOMES,
    (Volume, "separations"): SOURCE_HOMES,
    (ReportFacts, "machine"): SOURCE_HOMES,
    (BindVolume, "migrations"): MIGRATION_RECORDS,
    (EndDumpLoad, "migrations"): MIGRATION_RECORDS,
    (RestoreDatabase, "migrations"): MIGRATION_RECORDS,
    (StackContents, "migrations"): MIGRATION_RECORDS,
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
    **{(owner, "wal_gap"): RECOVERY_GAP_ALERTS for owner in (ReportFetch, VolumeRestore)},
    **{(VolumeRestore, name): SELECTED_FILES for name in ("keeps", "has_kept")},
    **{(Restore, name): SELECTED_FILES for name in ("paths", "has_only_paths")},
    **{(PointReport, name): RESTIC_FORMAT for name in ("uncovered", "images")},
    (RestoreSource, "salvages"): RESTIC_FORMAT,
    **{(Restore, name): PARTIAL_RESTORES for name in ("has_only_data", "promotions", "unrecovered")},
    **{(VolumeRestore, name): PARTIAL_RESTORES for name in ("backup", "required_node", "line", "migrations")},
    **{(PathRestore, name): PARTIAL_RESTORES for name in ("backup", "lost_node")},
    (ReportFetch, "migrations"): PARTIAL_RESTORES,
    (Restore, "obstacle"): STARTABLE_SUCCESSORS,
    (StackDeploy, "follows_restore"): OPERATIONS,
    (Restore, "has_stopped"): OPERATIONS,
    (DeploySource, "settings"): STACK_SETTINGS,
    (DeploySource, "keeps_secrets"): KEPT_SECRETS,
    (ReplacedObjects, "settings_version"): STACK_SETTINGS,
    **{(kind, "rendering"): STORED_SOURCES for kind in (ReplacedObjects, StackContents)},
    (StackContents, "pauses"): PAUSES,
    (OverlayReport, "has_open_routing"): ROUTED_ACCESS,
    (StackContents, "git"): SAVED_GIT_SOURCES,
    (Restore, "fallback"): RECORDED_RECOVERIES,
    (Cluster, "index_offset"): RECORDED_RECOVERIES,
    (Cluster, "boots_before_recovery"): RECORDED_RECOVERIES,
    (Cluster, "disabled_backup_settings"): RESUMED_BACKUPS,
    (Cluster, "former_repositories"): RESUMED_BACKUPS,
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
    (Tenant, "history_starts"): HISTORY_STARTS,
    (AssignNamespace, "grants"): NAMESPACE_OWNERSHIPS,
    (DeleteTenant, "with_data"): NAMESPACE_OWNERSHIPS,
    (FoundCopy, "ownership"): NAMESPACE_OWNERSHIPS,
    (HistoryStart, "event_number"): NAMESPACE_OWNERSHIPS,
    (ServiceCheck, "disable"): REMOVABLE_SERVICE_CHECKS,
    **{(AlertReceiver, name): 5 for name in ("discord", "telegram", "ntfy", "heartbeat")},
    (Cluster, "ca_rotation"): 5,
}
"""The level of each (struct, field) added after level 1. A command needs it only if it sets the field."""
TYPES_SINCE: Mapping[tuple[type[Struct], str], tuple[type | UnionType, int]] = {
    (HealthCheck, "command"): (list, 3),
    (HttpProbe, "port"): (str, 3),
    (TcpProbe, "port"): (str, 3),
    (ServiceCheck, "port"): (str, 3),
    (ServicePort, "target_port"): (str, 3),
    (Placement, "waits_for"): (AwaitsDevice | AwaitsMove, 4),
}
"""For each (struct, field) that later came to accept another type: that type, and the level that it needs."""
ALERT_KINDS_SINCE: Mapping[str, int] = {
    AlertKind.DATA_LEFT_BEHIND: 4,
    AlertKind.PART_FAILED: 4,
    AlertKind.NODE_PROBLEM: 7,
    AlertKind.SOURCE_SPLIT: SOURCE_HOMES,
    AlertKind.ADDRESS_STUCK: 4,
    AlertKind.VOLUME_MISSING: 4,
    AlertKind.COPY_KEPT: 4,
    AlertKind.NO_ISOLATION: 4,
    AlertKind.PORTS_EXPOSED: ROUTED_ACCESS,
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
    AlertKind.HOST_PATH_SPLIT: HOST_PATH_HOMES,
    AlertKind.PROJECT_RETURNED: ADOPTED_PROJECTS,
    AlertKind.DAEMON_RESTARTING: 6,
    AlertKind.STACK_BACKUP_FAILED: BACKUP_POLICY,
    AlertKind.BACKUP_DAMAGED: RECORDED_CHECKS,
    AlertKind.BACKUP_ORPHANED: RECORDED_CHECKS,
    AlertKind.BACKUP_INCOMPLETE: INVENTORIES,
    AlertKind.OUT_OF_MEMORY: 6,
    AlertKind.RESTORE_TEST_FAILED: 6,
    AlertKind.TARGET_SHARED: 6,
    AlertKind.OPERATION_WAITS: OPERATIONS,
}
"""The level of each alert kind added after level 3. Below that level, the kind appears only in the alert's id."""
VALUES_SINCE: Mapping[tuple[type[Struct], str], Mapping[str, int]] = {
    (Dependency, "condition"): {"completed": 3},
    (Volume, "type"): {"folder": 5},
    (PipelineStack, "format"): {"dockerfile": 7},
    (TaskFinding, "kind"): {"inferred_port": INFERRED_PORTS},
    (FoundCopy, "reason"): {"newer": COMPARED_AGES, "site_files": PHP_AND_HUGO_BUILDS},
    (Alert, "kind"): ALERT_KINDS_SINCE,
    (Silence, "kind"): ALERT_KINDS_SINCE,
    (NodeCondition, "kind"): {"domains_closed": 3, "no_isolation": 4, "no_memory_limits": 4, "unreachable": 7},
}
"""For each (struct, field), the values that older versions do not know, and the level of each."""
ITEMS_SINCE: Mapping[tuple[type[Struct], str], tuple[Callable[[Any], bool], int]] = {
    (kind, "devices"): (is_cdi_name, 4) for kind in (AppSpec, JobSpec, SideContainer)
}
"""For list fields with a newer item syntax: a predicate that detects such an item, and its level."""
FORMS_SINCE: Mapping[tuple[type[Struct], str], tuple[Callable[[Any], bool], int]] = dict.fromkeys(
    (*((kind, "schedule") for kind in (BackupSpec, JobSpec, PipelineTriggers)), (BackupSpec, "verify_schedule")),
    (uses_kubernetes_cron_syntax, 5),
)
"""For text fields with a newer syntax: a predicate that detects it, and its level."""


def compute_required_feature_level(command: Struct, origin: Origin | None = None) -> int:
    """Return the level that a cluster needs to apply `command`.

    Bootstrapping a cluster needs only level 1, because it sets the level.
    """
    if isinstance(command, FoundCluster):
        return 1
    return max(_compute_value_level(command), _compute_value_level(origin))


def get_introducing_level(kind: type[Struct]) -> int:
    """Return the level in which a command, or a struct inside a command, was added."""
    if issubclass(kind, CreateRow | UpdateRow | DeleteRow):
        return find_command_table(kind).level
    return COMMANDS_SINCE.get(kind) or ROWS_SINCE.get(kind, 1)


def _compute_value_level(value: Any) -> int:
    if isinstance(value, Struct):
        kind = type(value)
        level, relevant = _find_level_relevant_fields(kind)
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
    """Return the level needed for a field to hold `value`, ignoring any structs inside the value."""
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
def _find_level_relevant_fields(kind: type[Struct]) -> tuple[int, list[tuple[str, Any, bool]]]:
    """Return the level that introduced `kind`, and the fields that can raise a command's level.

    A field can raise the level if it was added later, references a row, or can contain such a field or a newer struct.
    Each is returned as (name, default, is_reference). Other fields are skipped for speed, because batches have hundreds
    of reports or placements.
    """
    newer = {*FIELDS_SINCE, *TYPES_SINCE, *VALUES_SINCE, *ITEMS_SINCE, *FORMS_SINCE}
    kinds = frozenset((*COMMANDS_SINCE, *ROWS_SINCE, *(owner for owner, _ in newer)))

    def is_relevant(inner: type[Struct]) -> bool:
        return inner in kinds or any(field.is_reference for field in list_fields(inner))

    return get_introducing_level(kind), [
        (field.name, field.default, field.is_reference)
        for field in list_fields(kind)
        if (kind, field.name) in newer or field.is_reference or contains_matching_struct(field.structs, is_relevant)
    ]


def describe_unsupported_level(level: int, what: str) -> str:
    """Return the error message saying that `what` needs a higher level than this version supports."""
    return f"{what} needs feature level {level}, and this version knows {LEVEL}: upgrade this node"
