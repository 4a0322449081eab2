"""Valid values for the parts of a body that the valid request of its operation leaves out."""

from collections.abc import Mapping
from typing import Any

from tests.sweep.daemon import BACKUPS
from tests.sweep.sealed_host import IMAGE
from tests.sweep.stand_ins import FakeServers

SERVER = ["sh", "-c", "trap exit TERM; httpd -p 80 -h /etc; echo started; sleep 9999 & wait"]
"""A command that serves /hostname, writes a line to its log, and ends at once when it is told to."""
_OFTEN = {"interval": "500ms"}
_GET = {"path": "/hostname", "port": 80, "headers": {"Host": "shop.test"}}
_CHECKS = ({"http": _GET}, {"command": ["true"]}, {"tcp": {"port": 80}}, {"grpc": {"port": 80}}, {"disable": True})
_PEERS = [{"ip_block": "10.1.0.0/16"}]
_DURATIONS = (
    *("timeout", "interval", "start_period", "stop_grace_period", "drain_timeout", "reschedule_after", "window"),
    *("backoff", "max_backoff", "min_healthy", "progress_deadline", "batch_delay", "monitor", "verification_timeout"),
    *("keep_old", "duration", "up_window", "down_window", "starting_deadline", "retry_delay", "session_timeout"),
    *("delay", "start_interval", "hold_timeout", "period", "max_age"),
)
_SIZES = (
    *("size", "memory", "memory_limit", "memswap_limit", "shm_size", "max_size", "max_body", "storage_limit"),
    *("volume_size", "mem_limit", "mem_reservation"),
)


class Samples:
    """The objects that samples name are those of the scene."""

    def __init__(self, stand_ins: FakeServers) -> None:
        self._fields: dict[str, Any] = {
            **dict.fromkeys(_DURATIONS, "10s"),
            **dict.fromkeys(_SIZES, "64M"),
            **dict.fromkeys(("age", "expires_in", "poll_interval", "remove_after"), "1h"),
            **dict.fromkeys(("secret", "webhook_secret", "repository_secret"), "login"),
            **dict.fromkeys(("url", "endpoint", "webhook_url", "api_url", "repo"), stand_ins.http),
            **dict.fromkeys(("path", "mount_path", "working_dir", "target"), "/tmp/x"),
            **dict.fromkeys(("dns", "host_address", "ip_address", "host_ip"), "127.0.0.1"),
            **dict.fromkeys(("expires", "until"), "2099-01-01"),
            **dict.fromkeys(("node_affinity", "service_affinity"), "disk!=hdd"),
            **dict.fromkeys(("min_available", "max_surge", "max_unavailable"), "50%"),
            **dict.fromkeys(("cap_add", "cap_drop"), "NET_RAW"),
            **dict.fromkeys(("stop_signal", "signal"), "SIGTERM"),
            **dict.fromkeys(("image", "docker_image"), IMAGE),
            **dict.fromkeys(("max_severity", "block_on_severity"), "High"),
            **dict.fromkeys(("namespace", "namespaces"), "default"),
            **dict.fromkeys(("role", "roles"), "viewer"),
            **dict.fromkeys(("port", "target_port"), 80),
            "allow_from": "10.0.0.0/8",
            "basic_auth": "htpasswd",
            "cpuset": "0",
            "devices": "/dev/null:/dev/x",
            "dns_opt": "ndots:2",
            "dns_search": "shop.test",
            "entrypoint": "env",
            "expires_at": "2099-01-01T00:00:00Z",
            "extra_hosts": {"db.test": "127.0.0.1"},
            "gpu_vendor": "nvidia.com",
            "image_digest": "sha256:" + "0" * 64,
            "mode": "0440",
            "image_architectures": "amd64",
            "node": "node-1",
            "priority_class": "low",
            "protocol": "tcp",
            "schedule": "0 3 * * *",
            "security_opt": "no-new-privileges",
            "time_zone": "Europe/Berlin",
            "sysctls": {"net.core.somaxconn": "1024"},
            "ulimits": {"nofile": 1024},
            "user": "0",
            "group_add": "1",
            "pids_limit": 100,
            "scope": "namespace/default",
            "status": "200",
            "tls": "off",
            "owner_id": "admin",
        }
        self._types: Mapping[str, tuple[dict[str, Any], ...]] = {
            "HealthCheck": tuple({**check, **_OFTEN} for check in _CHECKS[:-1]) + _CHECKS[-1:],
            "LifecycleAction": _CHECKS[:2],
            "HttpProbe": (_GET,),
            "SideContainer": ({"name": "side", "image": IMAGE, "command": ["true"], "resources": {"memory": "8M"}},),
            "BindMount": ({"host_path": "/tmp", "mount_path": "/bound"},),
            "VolumeMount": ({"name": "data", "mount_path": "/data", "shared": True},),
            "DataMount": ({"name": "login", "target": "/login"}, {"name": "login", "env": "LOGIN"}),
            "Dependency": ({"app": "bystander/web"},),
            "Autoscale": ({"min": 1, "max": 2, "cpu_target": 60},),
            "ScratchMount": ({"mount_path": "/scratch", "memory": True},),
            "RestartPolicy": ({"policy": "on-failure", "max_attempts": 3},),
            "PipelineTriggers": ({"schedule": "0 3 * * *"},),
            "PipelineTests": ({"test_command": "true"},),
            "Ulimit": ({"soft": 1024, "hard": 2048},),
            "Hook": ({"command": ["true"], "image": IMAGE},),
            "Hooks": ({"pre": {"command": ["true"], "image": IMAGE}},),
            "Redirect": ({"to": "https://other.test/x"},),
            "RouteHeaders": ({"request": {"X-Team": "shop"}, "response": {"X-Frame-Options": "DENY"}},),
            "Cors": ({"origins": ["https://other.test"]},),
            "RateLimit": ({"requests": 1000},),
            "PathRewrite": ({"pattern": "^/old/(.*)", "to": "/new/$1"},),
            "PatternRedirect": ({"pattern": "/old$", "to": "/new"},),
            "ForwardAuth": ({"url": "http://sso:9091/verify"},),
            "RouteLogin": ({"forward": {"url": "http://sso:9091/verify"}},),
            "ABTesting": ({"variants": [{"image": IMAGE, "percentage": 50, "name": name} for name in "ab"]},),
            "ServiceCheck": ({"protocol": "http", "path": "/", "port": 80, "interval": "1s"},),
            "Peer": (*_PEERS, {"selector": {"labels": {"app": "x"}}}),
            "PortRange": ({"protocol": "TCP", "port_min": 80, "port_max": 81},),
            "LabelExpression": ({"key": "tier", "operator": "In", "values": ["x"]},),
            "Taint": ({"key": "slow", "effect": "PreferNoSchedule"},),
            "Permission": ({"verb": "read", "resource": "apps"},),
            "GroupMapping": ({"provider_group": "ops"},),
            "VulnerabilityException": ({"id": "CVE-2023-1"},),
            "StepSecret": ({"name": "login", "env": "LOGIN"}, {"name": "login", "target": "/login"}),
            "PipelineStep": ({"name": "lint", "image": IMAGE, "command": "true"},),
            "PipelineCache": ({"paths": ["/cache"]},),
            "CommitStatus": ({"type": "gitea", "secret": "login", "api_url": stand_ins.git},),
            "OAuth2Client": ({"token_url": stand_ins.git, "client_id": "app"},),
            "Dump": ({"preset": "redis"}, {"command": "echo rows", "restore_command": "cat"}),
            "DirectoryTarget": ({"path": BACKUPS},),
            "S3Body": (
                {"bucket": "backups", "endpoint": stand_ins.http, "access_key_id": "a", "secret_access_key": "b"},
            ),
            "AlertReceiver": _receivers(stand_ins),
            "AlertReceiverBody": _receivers(stand_ins),
            "ComposePort": ({"target": 80, "published": "20001"},),
            "ComposeMount": ({"type": "tmpfs", "target": "/scratch"},),
            "ComposeHook": ({"command": ["true"]},),
            "ComposeDevice": ({"source": "/dev/null", "target": "/dev/x"},),
            "Probe": ({"httpGet": {"port": 80}}, {"exec": {"command": ["true"]}}, {"tcpSocket": {"port": 80}}),
        }

    def of_field(self, name: str) -> Any:
        """A value for fields of this name, or for their items; None if there is none."""
        return self._fields.get(name)

    def of_type(self, title: str) -> dict[str, Any]:
        return self._types.get(title, ({},))[0]

    def around(self, title: str, name: str, valid: dict[str, Any]) -> dict[str, Any]:
        """`valid`, an object of the type `title`, changed so that it may have the field `name`.

        Several samples of a type are alternatives that exclude each other, such as the kinds of health checks.
        """
        samples = self._types.get(title, ())
        other = next((sample for sample in samples if name in sample), None)
        if name in valid or other is None:
            return valid
        return {key: value for key, value in valid.items() if not any(key in each for each in samples)} | other


def _receivers(stand_ins: FakeServers) -> tuple[dict[str, Any], ...]:
    email = {"to": ["ops@mail.test"], "from": "cluster@mail.test", "server": stand_ins.smtp, "secret": "login"}
    web = {"url": stand_ins.http, "secret": "login"}
    by_secret = ({kind: {"secret": "url"}} for kind in ("slack", "discord", "heartbeat"))
    chats = {"telegram": {**web, "chat_id": 1}}, {"ntfy": {**web, "topic": "ops"}}
    return {"webhook": web}, *by_secret, {"email": email}, {"alertmanager": web}, *chats
