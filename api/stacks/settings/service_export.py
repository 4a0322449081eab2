"""Exports the spec of an app or job as a docker compose service. Does no I/O."""

from typing import Any

import msgspec
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import OWNER_LABELS
from api.formats.compose.extensions.routes import EXTENSION, SCHEDULE_FIELDS
from api.specs.image_digest_pinning import strip_image_digests
from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.job import JobSpec
from consensus.model.secret_references import PREFIX
from consensus.model.side_container import SideContainer
from consensus.model.sizes_and_durations import duration_s
from runtime.tasks.container_spec import resolve_command_and_args

PROJECT_NAME = "${COMPOSE_PROJECT_NAME}"
_SAME_KEYS = (
    "image", "user", "working_dir", "labels", "read_only", "privileged", "init", "cap_add", "cap_drop", "group_add",
    "security_opt", "devices", "ulimits", "pids_limit", "cpuset", "oom_score_adj", "stdin_open", "hostname",
    "extra_hosts", "dns", "dns_search", "dns_opt", "sysctls", "pid", "ipc", "stop_signal", "pull_policy",
)  # fmt: skip
_TRANSLATED = (
    "name", "namespace", "entrypoint", "command", "args", "env", "resources", "replicas", "volumes", "binds", "ports",
    "restart", "routes", "stop_grace_period", *SCHEDULE_FIELDS,
)  # fmt: skip


def export_spec_as_service(spec: AppSpec | JobSpec | SideContainer) -> tuple[dict[str, Any], list[str]]:
    """Return a spec as a compose service, and the names of the fields that compose cannot express.

    The service omits resource limits, replicas and routes.
    """
    given = msgspec.to_builtins(spec)
    entrypoint, command = resolve_command_and_args(spec.task_spec if isinstance(spec, JobSpec) else spec)
    ports = spec.ports if isinstance(spec, AppSpec) else ()
    service = {key: given.get(key) for key in _SAME_KEYS} | {
        "entrypoint": entrypoint,
        "command": command,
        "environment": dict(spec.env),
        "restart": spec.restart.policy if isinstance(spec, AppSpec) else None,
        "stop_grace_period": _format_compose_duration(given["stop_grace_period"])
        if "stop_grace_period" in given
        else None,
        "healthcheck": None if isinstance(spec, JobSpec) else _export_healthcheck(spec.health_check),
        "ports": [
            {"target": each.container_port, "published": str(each.host_port), "protocol": each.protocol}
            | ({"host_ip": each.host_address} if each.host_address else {})
            for each in ports
            if each.host_port is not None
        ],
        "expose": [f"{each.container_port}/{each.protocol}" for each in ports if each.host_port is None],
        "volumes": [
            *(
                {"type": "volume", "source": each.name, "target": each.mount_path, "read_only": each.read_only}
                | ({"volume": {"subpath": each.sub_path}} if each.sub_path else {})
                for each in spec.volumes
            ),
            *(
                {"type": "bind", "source": each.host_path, "target": each.mount_path, "read_only": each.read_only}
                for each in spec.binds
            ),
        ],
        EXTENSION: {field: given[field] for field in SCHEDULE_FIELDS if field in given},
    }
    written = {*_SAME_KEYS, *_TRANSLATED, *["health_check"] * bool(service["healthcheck"])}
    return {key: value for key, value in service.items() if value}, sorted(given.keys() - written)


def export_extending_service(spec: AppSpec | JobSpec, parent: str) -> tuple[dict[str, Any], list[str]]:
    """Export a worker or cron job that extends the service `parent` as a complete compose service.

    It is written in full because compose's `extends` cannot refer to an earlier YAML document.
    """
    labels = {key: text for key, text in spec.labels.items() if key not in OWNER_LABELS}
    files = [each for each in spec.secrets if not each.env]
    service, lost = export_spec_as_service(
        replace(strip_image_digests(spec), labels=labels, secrets=files, depends_on=[])
    )
    secret = (each.env for each in spec.secrets if each.env and not each.env.startswith(PREFIX))
    service["environment"] = {**service.get("environment", {}), **dict.fromkeys(secret)}
    service["depends_on"] = {
        each.app: {
            "condition": "service_completed_successfully" if each.condition == "completed" else "service_started"
        }
        for each in spec.depends_on
    }
    if spec.image.partition("@")[0].partition(":")[0] == f"{spec.namespace}-{parent}":
        # Docker Compose names the parent's built image after the project, whose name may differ from the stack's.
        service |= {"image": f"{PROJECT_NAME}-{parent}", "pull_policy": "never"}
    if spec.networks == [f"{spec.namespace}_default"]:
        lost.remove("networks")
    return {key: value for key, value in service.items() if value}, lost


def _export_healthcheck(check: HealthCheck | None) -> dict[str, Any] | None:
    """Return a compose `healthcheck`, or None if there is no check or it does not run a command."""
    if check is None or not (check.disable or check.command):
        return None
    if check.disable:
        return {"disable": True}
    given = msgspec.to_builtins(check)
    test = ["CMD-SHELL", check.command] if isinstance(check.command, str) else ["CMD", *(check.command or ())]
    times = {
        key: _format_compose_duration(given[key]) for key in ("interval", "timeout", "start_period") if key in given
    }
    return {"test": test, **times, **({"retries": check.retries} if "retries" in given else {})}


def _format_compose_duration(duration: Any) -> str:
    return f"{round(duration_s(duration) * 1000)}ms"
