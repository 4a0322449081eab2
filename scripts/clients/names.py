"""What the clients call the API's Structs, where that does not follow from the Struct's name.

By default a Struct is called as in the server, without `Item`, `View`, `Answer` or `Body` at its end. Structs that have
one name in a client are one type there, which has the fields of all of them.
"""

import re
from collections.abc import Mapping

from msgspec import Struct

from api.dispatch.batch import Result
from api.dispatch.crud_resource import CrudResource
from api.events.feed import EventItem
from api.graphql.routes import GraphQLAnswer, GraphQLBody, GraphQLProblem, GraphQLRefusal
from api.http.errors import ErrorBody
from api.http.responses import Message
from api.resources.listing import Pagination
from api.routes import (
    auth,
    backup_schedules,
    cluster_keys,
    groups,
    health,
    nodes,
    roles,
    services,
    volume_copies,
    volume_data,
    volumes,
)
from api.routes.apps import DeployAnswer, ScaleAnswer
from api.routes.audit import AuditItem
from api.routes.batch import BatchAnswer, BatchBody
from api.routes.cluster import ClusterAnswer
from api.routes.containers import LogsAnswer, StatsAnswer
from api.routes.deployments import DeploymentAnswer, DeploymentBody, UpdateAnswer
from api.routes.jobs import JobAnswer
from api.routes.join_tokens import TokenAnswer
from api.routes.pipelines import PushAnswer
from api.routes.resource_types import RESOURCE_TYPES
from api.routes.stream import EventsAnswer
from api.routes.upkeep import LeaderAnswer
from api.routes.users import UserBody
from api.views.app import RestartView
from api.views.backup_schedule import BackupScheduleDetail, S3Body, ScheduleBody
from api.views.container import HealthView, MountView
from api.views.deployment import DeploymentDetail, DeploymentItem, HookItem
from api.views.job import JobDetail, RunDetail
from api.views.node import ConditionView, _CommonNodeFields
from api.views.service import EndpointDetail, ServiceDetail
from api.views.volume import VolumeItem
from consensus.model.app_spec import AppSpec
from consensus.model.backup import DirectoryTarget, Dump, Retention
from consensus.model.health_check import HttpProbe, TcpProbe
from consensus.model.job import JobSpec, KeptRuns
from consensus.model.mounts import VolumeMount
from consensus.model.network_policy import Peer
from consensus.model.restart_policy import RestartPolicy
from consensus.model.service import ServiceChange, ServiceCheck
from consensus.model.update_strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Simple

Names = Mapping[type[Struct], str]

LEFT_OUT: Names = {
    TokenAnswer: "the operation answers its one field",
    LogsAnswer: "the operation answers its text",
    PushAnswer: "only git servers get it",
    EventsAnswer: "a page, as of any list",
    Pagination: "the client's own page has its fields",
    BatchBody: "the operation has its fields as parameters",
    BatchAnswer: "the operation answers its results",
    health.Components: "a mapping by their names",
    health.AlertCounts: "a mapping by their names",
    GraphQLBody: "GraphQL has clients of its own",
    GraphQLAnswer: "GraphQL has clients of its own",
    GraphQLRefusal: "GraphQL has clients of its own",
    GraphQLProblem: "GraphQL has clients of its own",
}
"""The Structs that no client has as a type, and why."""

ANSWERED_AS_JSON = frozenset({AppSpec})
"""Bodies that are also answered, but in a field whose type is any mapping: an app's history has its specs."""

_PLAIN = [noun for noun in RESOURCE_TYPES if isinstance(noun, CrudResource)]
SPECS = frozenset(
    {AppSpec, JobSpec, ScheduleBody, *(noun.row for noun in _PLAIN), *(noun.replacement for noun in _PLAIN)}
)
"""Bodies that Python programs give as a whole: a mapping, or a Struct. Others are the parameters of a method."""

_BOTH: Names = {
    Message: "Done",
    Result: "OperationResult",
    StatsAnswer: "Stats",
    ClusterAnswer: "Cluster",
    DeploymentAnswer: "DeploymentCreated",
    LeaderAnswer: "LeaderChanged",
    HealthView: "ContainerHealth",
    ConditionView: "NodeCondition",
    _CommonNodeFields: "NodeFacts",
    AuditItem: "AuditRecord",
    JobAnswer: "JobAnswer",
    HookItem: "HookRun",
    EndpointDetail: "Endpoint",
    ServiceDetail: "Service",
    ServiceCheck: "ServiceHealthCheck",
    auth.LoginAnswer: "Login",
    backup_schedules.StartedAnswer: "BackupStarted",
    backup_schedules.StoredItem: "StoredBackup",
    cluster_keys.KeyAnswer: "GossipKeyChanged",
    cluster_keys.KeyItem: "GossipKey",
    groups.GroupUpdate: "Group",
    health.ContainerHealthAnswer: "ContainerHealthReport",
    health.NodeHealthAnswer: "NodeHealthReport",
    health.NodeHistoryEntry: "NodeSample",
    roles.RoleUpdate: "Role",
    volume_copies.VolumeChanged: "Done",
    volume_data.DataAnswer: "VolumeData",
    volume_data.UsageAnswer: "VolumeUsage",
}
GO: Names = {
    **_BOTH,
    AppSpec: "Deployment",
    DeployAnswer: "DeployResult",
    ScaleAnswer: "ScaleResult",
    UpdateAnswer: "UpdateResult",
    DeploymentItem: "DeploymentItem",
    DeploymentBody: "NewDeployment",
    **dict.fromkeys((Simple, RollingUpdate, BlueGreen, Canary, ABTesting), "Strategy"),
    HttpProbe: "HTTPProbe",
    TcpProbe: "TCPProbe",
    RestartPolicy: "Restart",
    VolumeMount: "Volume",
    MountView: "Volume",
    VolumeItem: "StoredVolume",
    volumes.CreateBody: "NewVolume",
    volume_data.RestoreBody: "StoredSource",
    ScheduleBody: "BackupSpec",
    BackupScheduleDetail: "BackupSchedule",
    DirectoryTarget: "BackupTarget",
    S3Body: "BackupTarget",
    Retention: "BackupRetention",
    Dump: "BackupDump",
    JobDetail: "Job",
    KeptRuns: "JobHistory",
    RunDetail: "Run",
    Peer: "NetworkPeer",
    ServiceChange: "ServiceUpdate",
    services.CreateBody: "NewService",
    nodes.LabelChangesBody: "NodeLabelChange",
    health.HistoryEntry: "HealthResult",
    ErrorBody: "ErrorBody",
    EventItem: "Event",
    auth.KeyItem: "APIKey",
    auth.KeyAnswer: "APIKey",
    auth.KeyBody: "NewAPIKey",
    UserBody: "NewUser",
}
PYTHON: Names = {
    **_BOTH,
    DeployAnswer: "Deployed",
    ScaleAnswer: "Scaled",
    UpdateAnswer: "Updated",
    DeploymentDetail: "Deployment",
    MountView: "Mount",
    RestartView: "Restart",
    ErrorBody: "OperationError",
    EventItem: "RememberedEvent",
    _CommonNodeFields: "_NodeFacts",
    health.HistoryEntry: "HealthCheckResult",
    auth.KeyItem: "ApiKey",
    auth.KeyAnswer: "ApiKey",
}


def name_of(kind: type[Struct], names: Names) -> str:
    return names.get(kind) or re.sub(r"(?<=.)(Item|View|Answer|Body)$", "", kind.__name__)


FILES: Mapping[str, str] = {
    "volume_copies": "volumes",
    "volume_moves": "volumes",
    "host_path_moves": "volumes",
    "volume_shares": "volumes",
    "volume_undo": "volumes",
    "mount_homes": "stacks",
    "kept_copies": "volumes",
    "volume_data": "volumes",
    "reboots": "nodes",
    "second_factors": "auth",
    "cluster_keys": "cluster",
    "upkeep": "cluster",
    "long_operations": "cluster",
    "upgrades": "cluster",
    "stream": "events",
    "backup_schedules": "backups",
    "security_policies": "security",
    "image_scans": "security",
    "helm_charts": "helm",
    "helm_repositories": "helm",
    "alert_receivers": "observability",
    "cloud_instances": "cloud",
    "cloud_providers": "cloud",
    "node_pools": "cloud",
    "silences": "observability",
    "login_providers": "logins",
    "single_sign_on": "logins",
    "route_logins": "logins",
}
"""Where the types of a routes' module are, if not in a file of its name."""

GROUPS: Mapping[str, str] = {
    "priority_classes": "apps",
    "volume_copies": "volumes",
    "volume_moves": "volumes",
    "host_path_moves": "volumes",
    "volume_shares": "volumes",
    "volume_undo": "volumes",
    "mount_homes": "stacks",
    "kept_copies": "volumes",
    "volume_data": "volumes",
    "backup_schedules": "backups",
    "long_operations": "cluster",
    "overlay": "nodes",
    "reboots": "nodes",
    "security_policies": "security",
    "image_scans": "security",
    "second_factors": "access",
    **dict.fromkeys(("alerts", "health", "upkeep", "upgrades", "config", "cluster_keys"), "cluster"),
    **dict.fromkeys(("auth", "users", "owners", "groups", "roles", "audit"), "access"),
    **dict.fromkeys(("login_providers", "single_sign_on", "route_logins"), "access"),
    **dict.fromkeys(("alert_receivers", "silences"), "observability"),
    **dict.fromkeys(("cloud_instances", "cloud_providers", "node_pools"), "cloud"),
    **dict.fromkeys(("helm_charts", "helm_repositories"), "helm"),
}
"""Where the Python methods of a routes' module are, if not in a file of its name."""

_INITIALISMS = frozenset({"api", "cpu", "http", "id", "ids", "ip", "rtt", "tcp", "totp", "url"})


def go_name(name: str) -> str:
    """``engine_id`` → ``EngineID``"""
    return "".join(_go_word(word) for word in name.split("_"))


def _go_word(word: str) -> str:
    if word in _INITIALISMS:
        return "IDs" if word == "ids" else word.upper()
    return "OAuth2" if word == "oauth2" else word.capitalize()
