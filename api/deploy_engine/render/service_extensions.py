"""Derives the spec of a worker or cron job from the stack service that it extends."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.job import JobSpec
from consensus.model.stack_settings import ServiceSettings
from consensus.model.workload import WorkloadSpec

_NOT_INHERITED = frozenset(
    ("hostname", "startup_check", "readiness_check", "post_start", "pre_stop", "sidecars", "init_containers")
)
_INHERITED_APP_FIELDS = ("restart", "endpoint_mode", "image_volumes", "image_updates", "reschedule_after", "rebalance")
"""The app-only fields that a worker inherits. The others concern serving requests and scaling."""


def extend_service(name: str, parent: AppSpec | JobSpec, own: ServiceSettings) -> AppSpec | JobSpec:
    """Return the spec of a service that extends `parent`, before its own settings are applied.

    The new service runs the parent's code, but serves no requests.
    """
    fields: dict[str, Any] = {
        field: getattr(parent, field) for field in WorkloadSpec.__struct_fields__ if field not in _NOT_INHERITED
    }
    # A second writer could damage the parent's data.
    fields["volumes"] = [each for each in parent.volumes if each.read_only and not each.per_replica]
    fields["binds"] = [each for each in parent.binds if each.read_only or not each.may_hold_corruptible_data]
    # In an exported compose file, Traefik labels would give it a share of the parent's requests.
    fields["labels"] = {key: text for key, text in parent.labels.items() if not key.lower().startswith("traefik.")}
    fields["name"] = name
    if any(each.path in (("command",), ("args",)) for each in own.patch):
        fields |= {"command": None, "args": None}
    dependencies = [each for each in parent.depends_on if each.app != name]
    if own.has_schedule:
        # With `always`, each run would resolve the tag again, and could run different code than the parent.
        fields["pull_policy"] = "never" if parent.pull_policy == "never" else "missing"
        # As for a scheduled service in a compose file.
        dependencies = [replace(each, restart=False) for each in dependencies]
        return JobSpec(**fields, depends_on=dependencies, concurrency_policy="forbid", backoff_limit=0)
    if isinstance(parent, AppSpec):
        fields |= {field: getattr(parent, field) for field in _INHERITED_APP_FIELDS}
    # Disable the image's health check, which tests the parent's server.
    return AppSpec(**fields, depends_on=dependencies, health_check=HealthCheck(disable=True))
