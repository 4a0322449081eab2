"""Documents the meaning and the `data` fields of each event type, for the manual and the OpenAPI document.

consensus/apply emits the data as plain mappings. tests/api/events/test_payload_schemas.py checks that they match these
Structs.
"""

from collections.abc import Mapping

from msgspec import UNSET, Struct, UnsetType

from api.events.feed import GAP
from consensus.model.event import EventType


class EventData(Struct, frozen=True, kw_only=True):
    timestamp: str


class NamedEvent(EventData, frozen=True, kw_only=True):
    name: str


class ContainerEvent(NamedEvent, frozen=True, kw_only=True):
    id: str
    container_id: str
    app: str
    node_id: str | None
    status: str


class ContainerStopEvent(ContainerEvent, frozen=True, kw_only=True):
    exit_code: int | UnsetType | None = UNSET


class ContainerPreemptionEvent(ContainerEvent, frozen=True, kw_only=True):
    message: str


class ContainerHealthEvent(ContainerEvent, frozen=True, kw_only=True):
    previous_status: str
    new_status: str
    message: str


class NodeEvent(EventData, frozen=True, kw_only=True):
    id: str
    node_id: str
    address: str
    status: str


class NodeLeaveEvent(NodeEvent, frozen=True, kw_only=True):
    message: str


class NodeHealthEvent(NodeEvent, frozen=True, kw_only=True):
    previous_status: str
    new_status: str
    message: str


class ServiceEvent(NamedEvent, frozen=True, kw_only=True):
    app: str | UnsetType = UNSET
    previous_revision: int | UnsetType = UNSET
    revision: int | UnsetType = UNSET


class AppEvent(NamedEvent, frozen=True, kw_only=True):
    app: str


class AppCreationEvent(AppEvent, frozen=True, kw_only=True):
    image: str


class AppScaleEvent(AppEvent, frozen=True, kw_only=True):
    previous_replicas: int
    replicas: int
    reason: str


class AlertEvent(EventData, frozen=True, kw_only=True):
    id: str
    severity: str
    resource: str
    message: str


class DeploymentEvent(EventData, frozen=True, kw_only=True):
    id: str
    deployment_id: str
    app: str
    app_name: str
    status: str
    current_step: int
    total_steps: int
    message: str


class RunEvent(EventData, frozen=True, kw_only=True):
    id: str
    run_id: str
    job: str
    number: int
    status: str
    reason: str
    failures: int
    message: str


class SkippedRunEvent(EventData, frozen=True, kw_only=True):
    job: str
    scheduled_at: str
    message: str


class VolumeEvent(EventData, frozen=True, kw_only=True):
    volume: str
    node_id: str | None


class StackBackupEvent(EventData, frozen=True, kw_only=True):
    stack: str
    point: str
    message: str


class BackupEvent(VolumeEvent, frozen=True, kw_only=True):
    schedule: str
    number: int


class BackupEndEvent(BackupEvent, frozen=True, kw_only=True):
    message: str


class StoredBackupEvent(BackupEndEvent, frozen=True, kw_only=True):
    stored: str
    size: int


class VolumeMoveEvent(VolumeEvent, frozen=True, kw_only=True):
    former_node_id: str
    reason: str


class VolumeFailoverEvent(VolumeEvent, frozen=True, kw_only=True):
    former_node_id: str
    data_at: str
    lag_s: float | None
    most_lost_s: float | None
    ordered: bool
    lossless_databases: list[str] | UnsetType = UNSET


class KeptCopyEvent(VolumeEvent, frozen=True, kw_only=True):
    id: str
    reason: str


class KeptCopyRestoreEvent(KeptCopyEvent, frozen=True, kw_only=True):
    restored_to: str


class VersionEvent(NamedEvent, frozen=True, kw_only=True):
    version: int


class ScanEvent(EventData, frozen=True, kw_only=True):
    image: str
    vulnerabilities: dict[str, int]


class PipelineRunEvent(EventData, frozen=True, kw_only=True):
    pipeline: str
    run_id: str
    number: int
    status: str
    message: str


class PreviewEvent(NamedEvent, frozen=True, kw_only=True):
    stack: str
    number: int
    message: str


class TenantEvent(NamedEvent, frozen=True, kw_only=True):
    id: str
    status: str


class MachineEvent(NamedEvent, frozen=True, kw_only=True):
    provider: str
    message: str


class PoolReportEvent(NamedEvent, frozen=True, kw_only=True):
    message: str


class AddressMoveEvent(NamedEvent, frozen=True, kw_only=True):
    node_id: str | None


class CertificateIssueEvent(NamedEvent, frozen=True, kw_only=True):
    source: str
    domains: list[str]


class CertificateFailureEvent(NamedEvent, frozen=True, kw_only=True):
    reason: str


class GapEvent(Struct, frozen=True, kw_only=True):
    after: str
    until: str
    message: str


_DESCRIBED: Mapping[str, tuple[type[Struct], str]] = {
    EventType.CONTAINER_CREATED: (ContainerEvent, "A node created a container."),
    EventType.CONTAINER_STARTED: (ContainerEvent, "A container started or restarted."),
    EventType.CONTAINER_STOPPED: (ContainerStopEvent, "A container exited, was stopped, or was lost."),
    EventType.CONTAINER_DELETED: (ContainerEvent, "A container was removed."),
    EventType.CONTAINER_PREEMPTED: (ContainerPreemptionEvent, "A container was evicted for one of higher priority."),
    EventType.CONTAINER_HEALTH_CHANGED: (ContainerHealthEvent, "A container's health status changed."),
    EventType.NODE_JOINED: (NodeEvent, "A node joined the cluster, or came back."),
    EventType.NODE_LEFT: (NodeLeaveEvent, "A node left the cluster, or was lost."),
    EventType.NODE_HEALTH_CHANGED: (NodeHealthEvent, "A node's health status changed."),
    EventType.SERVICE_UPDATED: (ServiceEvent, "A service, its endpoints or its app's revision changed."),
    EventType.APP_CREATED: (AppCreationEvent, "An app was created."),
    EventType.APP_SCALED: (AppScaleEvent, "An app's number of replicas changed."),
    EventType.APP_DELETED: (AppEvent, "An app was deleted."),
    EventType.ALERT_CREATED: (AlertEvent, "An alert was raised."),
    EventType.ALERT_RESOLVED: (AlertEvent, "An alert was resolved."),
    EventType.DEPLOYMENT_STARTED: (DeploymentEvent, "The rollout of an app's update began."),
    EventType.DEPLOYMENT_STEP: (DeploymentEvent, "A rollout advanced, or began to roll back."),
    EventType.DEPLOYMENT_COMPLETED: (DeploymentEvent, "A rollout succeeded."),
    EventType.DEPLOYMENT_FAILED: (DeploymentEvent, "A rollout failed."),
    EventType.DEPLOYMENT_ROLLED_BACK: (DeploymentEvent, "A rollout was rolled back."),
    EventType.RUN_STARTED: (RunEvent, "A run of a job or a hook began."),
    EventType.RUN_SUCCEEDED: (RunEvent, "A run succeeded."),
    EventType.RUN_FAILED: (RunEvent, "A run failed."),
    EventType.RUN_STOPPED: (RunEvent, "A run was stopped."),
    EventType.RUN_SKIPPED: (SkippedRunEvent, "A scheduled run was skipped."),
    EventType.BACKUP_STARTED: (BackupEvent, "A schedule began a backup."),
    EventType.BACKUP_COMPLETED: (StoredBackupEvent, "A backup was stored; `size` is in bytes."),
    EventType.BACKUP_FAILED: (BackupEndEvent, "A backup failed."),
    EventType.STACK_BACKUP_STARTED: (StackBackupEvent, "The backup of a stack began."),
    EventType.STACK_BACKUP_COMPLETED: (StackBackupEvent, "A complete recovery point was stored."),
    EventType.STACK_BACKUP_FAILED: (StackBackupEvent, "The backup of a stack failed."),
    EventType.VOLUME_DATA_MISSING: (VolumeEvent, "A node no longer has a volume's data."),
    EventType.VOLUME_RESET: (VolumeEvent, "A volume was reset, and starts empty."),
    EventType.VOLUME_MOVED: (VolumeMoveEvent, "A pooled volume moved to another node."),
    EventType.VOLUME_FAILED_OVER: (VolumeFailoverEvent, "A replicated volume failed over to another node."),
    EventType.KEPT_COPY_CREATED: (KeptCopyEvent, "A node kept data that no volume uses any more."),
    EventType.KEPT_COPY_RESTORED: (KeptCopyRestoreEvent, "A kept copy was restored to a volume."),
    EventType.KEPT_COPY_DELETED: (KeptCopyEvent, "A kept copy was deleted."),
    EventType.KEPT_COPY_LOST: (KeptCopyEvent, "A node no longer has a kept copy."),
    EventType.SECRET_CREATED: (VersionEvent, "A secret was created."),
    EventType.SECRET_UPDATED: (VersionEvent, "A secret was updated."),
    EventType.SECRET_DELETED: (VersionEvent, "A secret was deleted."),
    EventType.CONFIG_FILE_CREATED: (VersionEvent, "A config file was created."),
    EventType.CONFIG_FILE_UPDATED: (VersionEvent, "A config file was updated."),
    EventType.CONFIG_FILE_DELETED: (VersionEvent, "A config file was deleted."),
    EventType.IMAGE_SCANNED: (ScanEvent, "An image was scanned; `vulnerabilities` counts by severity."),
    EventType.PIPELINE_RUN_STARTED: (PipelineRunEvent, "A pipeline run was triggered."),
    EventType.PIPELINE_RUN_SUCCEEDED: (PipelineRunEvent, "A pipeline run succeeded."),
    EventType.PIPELINE_RUN_FAILED: (PipelineRunEvent, "A pipeline run failed."),
    EventType.PIPELINE_RUN_CANCELED: (PipelineRunEvent, "A pipeline run was cancelled."),
    EventType.PREVIEW_STARTED: (PreviewEvent, "The preview of a pull request began."),
    EventType.PREVIEW_ENDED: (PreviewEvent, "The preview of a pull request ended."),
    EventType.TENANT_CREATED: (TenantEvent, "A tenant was created."),
    EventType.TENANT_UPDATED: (TenantEvent, "A tenant was updated."),
    EventType.TENANT_DELETED: (TenantEvent, "A tenant was deleted."),
    EventType.CLOUD_MACHINE_REQUESTED: (MachineEvent, "A cloud machine was ordered."),
    EventType.CLOUD_MACHINE_CREATED: (MachineEvent, "The provider created a machine."),
    EventType.CLOUD_MACHINE_FAILED: (MachineEvent, "A machine could not be created."),
    EventType.NODE_POOL_REPORTED: (PoolReportEvent, "A node pool has a new status message."),
    EventType.ADDRESS_CREATED: (NamedEvent, "A floating address was created."),
    EventType.ADDRESS_MOVED: (AddressMoveEvent, "A floating address moved to another node."),
    EventType.ADDRESS_DELETED: (NamedEvent, "A floating address was deleted."),
    EventType.CERTIFICATE_FAILED: (CertificateFailureEvent, "A certificate could not be obtained."),
    EventType.CERTIFICATE_ISSUED: (CertificateIssueEvent, "A certificate was issued, renewed or uploaded."),
    GAP: (GapEvent, "The events between two ids are no longer stored. Read the resources again."),
}
EVENTS: Mapping[str, tuple[type[Struct], str]] = {
    name: _DESCRIBED.get(name) or (NamedEvent, f"{'An' if name[0] in 'aeiou' else 'A'} {' '.join(words)} was {change}.")
    for name in (*EventType, GAP)
    for *words, change in [name.split("_")]
    if name in _DESCRIBED or change in ("created", "updated", "deleted")
}
"""The data and the meaning of each event type. Those of consensus/apply/generic_rows.py need no entry above."""
