"""Cluster events, which are streamed to API clients.

All nodes emit the same events, because they derive them from the same Raft log entries.
"""

import enum
from typing import Any

from msgspec import Struct


class EventType(enum.StrEnum):
    """Event types as WebSocket clients get them. For SSE clients, a dot replaces the first underscore."""

    CONTAINER_CREATED = "container_created"
    CONTAINER_STARTED = "container_started"
    CONTAINER_STOPPED = "container_stopped"
    CONTAINER_DELETED = "container_deleted"
    CONTAINER_PREEMPTED = "container_preempted"
    CONTAINER_HEALTH_CHANGED = "container_health_changed"
    NODE_JOINED = "node_joined"
    NODE_LEFT = "node_left"
    NODE_HEALTH_CHANGED = "node_health_changed"
    SERVICE_UPDATED = "service_updated"
    APP_CREATED = "app_created"
    APP_SCALED = "app_scaled"
    APP_DELETED = "app_deleted"
    ALERT_CREATED = "alert_created"
    ALERT_RESOLVED = "alert_resolved"
    DEPLOYMENT_STARTED = "deployment_started"
    DEPLOYMENT_STEP = "deployment_step"
    DEPLOYMENT_COMPLETED = "deployment_completed"
    DEPLOYMENT_FAILED = "deployment_failed"
    DEPLOYMENT_ROLLED_BACK = "deployment_rolled_back"
    RUN_STARTED = "run_started"
    RUN_SUCCEEDED = "run_succeeded"
    RUN_FAILED = "run_failed"
    RUN_STOPPED = "run_stopped"
    RUN_SKIPPED = "run_skipped"
    BACKUP_STARTED = "backup_started"
    BACKUP_COMPLETED = "backup_completed"
    BACKUP_FAILED = "backup_failed"
    STACK_BACKUP_STARTED = "stack_backup_started"
    STACK_BACKUP_COMPLETED = "stack_backup_completed"
    STACK_BACKUP_FAILED = "stack_backup_failed"
    VOLUME_DATA_MISSING = "volume_data_missing"
    VOLUME_RESET = "volume_reset"
    VOLUME_MOVED = "volume_moved"
    VOLUME_FAILED_OVER = "volume_failed_over"
    KEPT_COPY_CREATED = "kept_copy_created"
    KEPT_COPY_RESTORED = "kept_copy_restored"
    KEPT_COPY_DELETED = "kept_copy_deleted"
    KEPT_COPY_LOST = "kept_copy_lost"
    SECRET_CREATED = "secret_created"
    SECRET_UPDATED = "secret_updated"
    SECRET_DELETED = "secret_deleted"
    CONFIG_FILE_CREATED = "config_file_created"
    CONFIG_FILE_UPDATED = "config_file_updated"
    CONFIG_FILE_DELETED = "config_file_deleted"
    SECURITY_POLICY_CREATED = "security_policy_created"
    SECURITY_POLICY_UPDATED = "security_policy_updated"
    SECURITY_POLICY_DELETED = "security_policy_deleted"
    IMAGE_SCANNED = "image_scanned"
    PIPELINE_CREATED = "pipeline_created"
    PIPELINE_DELETED = "pipeline_deleted"
    PIPELINE_RUN_STARTED = "pipeline_run_started"
    PIPELINE_RUN_SUCCEEDED = "pipeline_run_succeeded"
    PIPELINE_RUN_FAILED = "pipeline_run_failed"
    PIPELINE_RUN_CANCELED = "pipeline_run_canceled"
    PREVIEW_STARTED = "preview_started"
    PREVIEW_ENDED = "preview_ended"
    TENANT_CREATED = "tenant_created"
    TENANT_UPDATED = "tenant_updated"
    TENANT_DELETED = "tenant_deleted"
    CLOUD_MACHINE_REQUESTED = "cloud_machine_requested"
    CLOUD_MACHINE_CREATED = "cloud_machine_created"
    CLOUD_MACHINE_FAILED = "cloud_machine_failed"
    CLOUD_MACHINE_DELETED = "cloud_machine_deleted"
    NODE_POOL_CREATED = "node_pool_created"
    NODE_POOL_UPDATED = "node_pool_updated"
    NODE_POOL_DELETED = "node_pool_deleted"
    NODE_POOL_REPORTED = "node_pool_reported"
    ADDRESS_CREATED = "address_created"
    ADDRESS_MOVED = "address_moved"
    ADDRESS_DELETED = "address_deleted"
    CERTIFICATE_FAILED = "certificate_failed"
    CERTIFICATE_ISSUED = "certificate_issued"
    CERTIFICATE_DELETED = "certificate_deleted"


class EventPosition(Struct, frozen=True, order=True):
    """The position of an event in the history: the index of its log entry, and its number within that entry."""

    index: int
    number: int


class Event(Struct, frozen=True, kw_only=True):
    """A change in the cluster.

    Attributes:
        resources: the objects that the event concerns, such as ``container/web-1.3f``, ``app/web`` and ``node/node-1``.
        namespace: the namespace of these objects; None if they have none, such as nodes.
    """

    position: EventPosition
    type: EventType
    resources: list[str]
    data: dict[str, Any]
    namespace: str | None = None


class EventId(Struct, frozen=True):
    """The id of an event, ``<epoch>.<log index>.<n>``. It is the same on all nodes."""

    epoch: str
    position: EventPosition

    def __str__(self) -> str:
        return f"{self.epoch}.{self.position.index}.{self.position.number}"

    @classmethod
    def parse(cls, text: str) -> EventId:
        """Parse an event ID. Raises ValueError if `text` is malformed."""
        parts = text.split(".")
        if len(parts) != 3 or not parts[1].isdecimal() or not parts[2].isdecimal():
            raise ValueError(f"expected an event id <epoch>.<index>.<n>, got {text!r}")
        return cls(parts[0], EventPosition(int(parts[1]), int(parts[2])))
