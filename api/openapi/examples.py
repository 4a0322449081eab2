"""Generates example values for the OpenAPI document.

Well-known field names have fixed examples. Other examples are derived from the field's type.
"""

import re
from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import inspect

from api.deploy_engine.settings.patch import StackSettingsChange
from api.formats.compose.mounts.facts import ProjectFacts
from api.interfaces.next_step import NextStep
from api.views.address import NewAddressBody
from api.views.namespace import NamespaceItem
from api.views.reboot import RebootBody
from api.views.stack_git_source import RepositoryInspectionBody, StackSourceBody
from api.views.volume_replication import ReplicationView, VolumeCopyView
from consensus.model.alert_receiver import AlertReceiver, Silence
from consensus.model.app_spec import AppSpec
from consensus.model.cloud_provider import CloudProvider
from consensus.model.job import JobSpec
from consensus.model.login_provider import LoginProvider
from consensus.model.network_policy import NetworkPolicy
from consensus.model.node_pool import NodePool
from consensus.model.pipeline import PipelineSpec
from consensus.model.security_policy import VulnerabilityException

_TIME = "2025-06-01T12:00:00Z"
_EXAMPLES_BY_FIELD_NAME: dict[str, Any] = {
    "id": "3f9c1b2a7e",
    "app_id": "web-server",
    "container_id": "3f9c1b2a7e",
    "container_ids": ["3f9c1b2a7e", "8d04e6f512"],
    "service_id": "web.local",
    "history": "5be1c07a",
    "node_id": "node-1",
    "leader": "node-1",
    "voters": ["node-1", "node-2", "node-3"],
    "name": "web-server",
    "app": "web-server",
    "apps": ["web-server"],
    "image": "nginx:latest",
    "image_digest": "sha256:32da30332506740a2f7c34d5dc70467b7f14ec67d912703568daff790ab3f755",
    "warnings": [],
    "service": "web.local",
    "domain": "web.local",
    "status": "running",
    "message": "Done",
    "ip_address": "10.244.1.2",
    "address": "10.0.0.1",
    "protocol": "tcp",
    "container_port": 80,
    "host_port": 8080,
    "port": 80,
    "replicas": 2,
    "mount_path": "/data",
    "anonymous_volumes": ["/var/lib/data"],
    "empty": [".gitkeep"],
    "host_path": "/srv/data",
    "working_dir": "/app",
    "mode": "0440",
    "path": "/health",
    "cpu": 0.5,
    "cpu_limit": 1.0,
    "cpuset": "0-1",
    "gpu_vendor": "nvidia.com",
    "memory": "256M",
    "memory_limit": "512M",
    "storage_limit": "100G",
    "volume_size": "10G",
    "size": "10G",
    "max_loss": "60s",
    "sync_interval": "2s",
    "failover": "auto",
    "command": "curl -f http://localhost/",
    "drain_timeout": "10s",
    "progress_deadline": "10m",
    "verification_timeout": 60,
    "interval": "30s",
    "timeout": "5s",
    "start_period": "60s",
    "stop_grace_period": "10s",
    "expires_in": "24h",
    "min_healthy": "10s",
    "session_timeout": "3h",
    "load_balancing_strategy": "round-robin",
    "node_affinity": "role=frontend",
    "service_affinity": "app=api",
    "priority_class": "high-priority",
    "stop_signal": "SIGTERM",
    "env": {"ENV_VAR1": "value1"},
    "environment": {"ENV_VAR1": "value1"},
    "labels": {"tier": "frontend"},
    "username": "admin",
    "user_id": "admin",
    "created_by": "admin",
    "role": "operator",
    "roles": ["operator"],
    "groups": ["operations"],
    "members": ["admin"],
    "verb": "update",
    "resource": "apps",
    "scope": "namespace/default",
    "effect": "NoSchedule",
    "token": "eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJhZG1pbiJ9.c2lnbmF0dXJl",
    "key": "hmk_3f9c1b2a7e11_c2VjcmV0",
    "version": "0.10.0",
    "logs": "Log line 1\nLog line 2\n",
    "severity": "warning",
    "max_severity": "Medium",
    "block_on_severity": "High",
    "allowed_registries": ["docker.io", "gcr.io", "quay.io"],
    "method": "GET",
    "outcome": "done",
    "action": "POST /deploy",
    "target": "/deploy",
    "timestamp": _TIME,
    "load": 0.5,
    "min": 2,
    "max": 10,
    "cpu_target": 60,
    "tolerance": 0.1,
    "up_window": "30s",
    "down_window": "5m",
    "type": "local",
}


_APP: dict[str, Any] = {
    "name": "web-server",
    "image": "nginx:latest",
    "service": "web.local",
    "replicas": 2,
    "resources": {"cpu": 0.5, "memory": "256M", "cpu_limit": 1.0, "memory_limit": "512M"},
    "env": {"ENV_VAR1": "value1", "ENV_VAR2": "value2"},
    "volumes": [{"name": "data-volume", "mount_path": "/data"}],
    "ports": [{"container_port": 80, "host_port": 8080, "protocol": "tcp"}],
    "health_check": {
        "command": "curl -f http://localhost/",
        "interval": "30s",
        "timeout": "5s",
        "retries": 3,
        "start_period": "60s",
    },
    "node_affinity": "role=frontend",
    "service_affinity": "app=api",
    "priority_class": "high-priority",
}
_JOB: dict[str, Any] = {
    "name": "backup",
    "image": "backup:latest",
    "args": ["--all"],
    "schedule": "0 3 * * *",
    "time_zone": "Europe/Berlin",
    "concurrency_policy": "forbid",
    "backoff_limit": 3,
    "timeout": "1h",
}
_PIPELINE: dict[str, Any] = {
    "name": "web-pipeline",
    "repository_url": "https://github.com/user/repo",
    "branch": "main",
    "build_config": {
        "build_command": "npm ci && npm run build",
        "docker_image": "node:16",
        "build_args": {"NODE_ENV": "production"},
    },
    "deployment_config": {
        "strategy": {"type": "blue-green", "verification_timeout": 60},
        "environment": "production",
        "replicas": 3,
    },
    "test_config": {"test_command": "npm test", "reports_path": "reports", "timeout_seconds": 300},
    "webhook_url": "https://example.com/webhook",
}
_POLICY: dict[str, Any] = {
    "name": "web-to-db",
    "selector": {"labels": {"app": "web"}},
    "ingress_rules": [
        {"ports": [{"protocol": "TCP", "port_min": 80, "port_max": 80}], "from": [{"ip_block": "10.244.2.0/24"}]}
    ],
    "egress_rules": [
        {
            "ports": [{"protocol": "TCP", "port_min": 5432, "port_max": 5432}],
            "to": [{"selector": {"labels": {"app": "db"}}}],
        }
    ],
}
_NAMESPACE: dict[str, Any] = {
    "name": "shop",
    "apps": 3,
    "jobs": 1,
    "services": 3,
    "volumes": 2,
    "secrets": 4,
    "config_files": 1,
}
_EXCEPTION: dict[str, Any] = {
    "id": "CVE-2023-45853",
    "reason": "the affected function is not part of the package",
    "expires": "2027-06-30",
}
_COPIES: list[dict[str, Any]] = [
    {"node_id": "node-1", "zone": "a", "role": "writer", "state": "writing", "lag_s": None, "data_at": None},
    {"node_id": "node-2", "zone": "b", "role": "copy", "state": "ready", "lag_s": 1.4, "data_at": _TIME},
]
_REPLICATION: dict[str, Any] = {
    "wanted": 2,
    "ready": 2,
    "writer": "node-1",
    "copies": _COPIES,
    "copied_with": ["uploads"],
    "max_loss": 60.0,
    "fenced": True,
    "auto_failover": True,
    "manual_because": "",
    **dict.fromkeys(("move", "failed_move", "pending_failover", "last_failover")),
}
_EXAMPLES_BY_TYPE: Mapping[type[msgspec.Struct], dict[str, Any]] = {
    NextStep: {"action": "start", "text": "Start the stopped services.", "command": ["stack", "start", "shop"]},
    ProjectFacts: {
        "folder": "/srv/shop",
        "mounts": [{"service": "web", "target": "/app/uploads", "source": "./uploads"}],
        "sources": {"./uploads": {"kind": "folder", "has_files": True}},
    },
    ReplicationView: _REPLICATION,
    VolumeCopyView: _COPIES[1],
    AppSpec: _APP,
    JobSpec: _JOB,
    PipelineSpec: _PIPELINE,
    StackSourceBody: {"repository_url": "https://github.com/user/repo", "stack_config": {"path": "deploy"}},
    RepositoryInspectionBody: {"repository_url": "https://github.com/user/repo", "branch": "main"},
    StackSettingsChange: {
        "variables": {"GREETING": "hello"},
        "services": {"web": {"routes": [{"domain": "shop.example.com", "port": 80}], "replicas": 2}},
    },
    NetworkPolicy: _POLICY,
    NamespaceItem: _NAMESPACE,
    VulnerabilityException: _EXCEPTION,
    NodePool: {"name": "workers", "min": 1, "max": 5, "provider": "aws", "instance_type": "t3.large"},
    NewAddressBody: {"address": "198.51.100.50", "node_selector": {"role": "edge"}},
    RebootBody: {"nodes": ["node-2"], "dry_run": True},
    CloudProvider: {"name": "aws", "provider_type": "aws", "region": "eu-central-1", "secret": "aws-key"},
    AlertReceiver: {"name": "ops", "min_severity": "warning", "webhook": {"url": "https://example.com/alerts"}},
    Silence: {"name": "maintenance", "subject": "node-3", "until": "2027-06-30T18:00:00Z", "reason": "new disks"},
    LoginProvider: {
        "name": "company",
        "issuer": "https://git.example.com",
        "client_id": "hivemind",
        "dashboard_url": "https://hive.example.com",
        "mappings": [{"provider_group": "acme"}],
    },
}
"""Complete examples for the types where generating each field separately would produce nonsense."""


def make_example(annotation: Any) -> Any:
    """Return an example of the type `annotation` as a JSON value."""
    return _make_example(inspect.type_info(annotation), "")


def _make_example(kind: inspect.Type, name: str) -> Any:
    named = _find_example_by_field_name(kind, name)
    if named is not None:
        return named
    if isinstance(kind, inspect.StructType):
        whole = next((_EXAMPLES_BY_TYPE[base] for base in kind.cls.__mro__ if base in _EXAMPLES_BY_TYPE), None)
        if whole is not None:
            return whole
    match kind:
        case inspect.StructType():
            tag = {} if kind.tag_field is None else {kind.tag_field: kind.tag}
            return tag | {field.encode_name: _make_example(field.type, field.encode_name) for field in kind.fields}
        case inspect.UnionType():
            return _make_example(next(t for t in kind.types if not isinstance(t, inspect.NoneType | _Unset)), name)
        case inspect.ListType() | inspect.VarTupleType():
            return [_make_example(kind.item_type, name.removesuffix("s"))]
        case inspect.DictType():
            return {"key": _make_example(kind.value_type, "")}
        case inspect.EnumType():
            return next(iter(kind.cls)).value
        case inspect.LiteralType():
            return kind.values[0]
        case inspect.StrType():
            return "x" * max(kind.min_length or 0, 1) if not name else _make_string_example(kind, name)
        case inspect.IntType():
            return max(1, kind.ge or 0)
        case inspect.FloatType():
            return 1.0
        case inspect.BoolType():
            return True
        case inspect.Metadata():
            return _make_example(kind.type, name)
        case inspect.BytesType():
            return "SGVsbG8="  # in JSON, bytes are base64
    return {}


_Unset = type(inspect.type_info(msgspec.UnsetType))


def _make_string_example(kind: inspect.StrType, name: str) -> str:
    return name.replace("_", "-").ljust(kind.min_length or 0, "x")


def _find_example_by_field_name(kind: inspect.Type, name: str) -> Any:
    """Return the fixed example for a well-known field name if it matches the type, or else None."""
    if name.endswith(("_at", "last_check", "last_seen", "last_used", "updated", "_time")):
        value: Any = _TIME
    elif name in _EXAMPLES_BY_FIELD_NAME:
        value = _EXAMPLES_BY_FIELD_NAME[name]
    else:
        return None
    kinds = kind.types if isinstance(kind, inspect.UnionType) else (kind,)
    return value if any(_matches_type(one, value) for one in kinds) else None


def _matches_type(kind: inspect.Type, value: Any) -> bool:
    match kind:
        case inspect.StrType():
            return isinstance(value, str) and re.search(kind.pattern or "", value) is not None
        case inspect.IntType():
            return isinstance(value, int)
        case inspect.FloatType():
            return isinstance(value, float)
        case inspect.DictType():
            return isinstance(value, dict)
        case inspect.ListType():
            return isinstance(value, list) and isinstance(kind.item_type, inspect.StrType)
        case inspect.EnumType():
            return value in [member.value for member in kind.cls]
    return False
