"""Derives the spec of a worker or cron job from the stack service that it extends, and finds the data that it lacks."""

from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.database_addresses import DATABASE_FILE_SUFFIXES, list_database_addresses
from consensus.model.health_check import HealthCheck
from consensus.model.job import JobSpec
from consensus.model.mounts import BindMount, VolumeMount
from consensus.model.stack_settings import ServiceSettings
from consensus.model.workload import WorkloadSpec

_NOT_INHERITED = frozenset(
    ("hostname", "startup_check", "readiness_check", "post_start", "pre_stop", "sidecars", "init_containers")
)
_INHERITED_APP_FIELDS = ("restart", "endpoint_mode", "image_volumes", "image_updates", "reschedule_after", "rebalance")
"""The app-only fields that a worker inherits. The others concern serving requests and scaling."""


class MissingMount(Struct, frozen=True):
    """A mount with data that a service does not get from the service that it extends.

    Attributes:
        has_database: whether one of the service's variables names a database file in the mount.
    """

    message: str
    has_database: bool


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


def list_missing_mounts(
    spec: AppSpec | JobSpec, parent: AppSpec | JobSpec, own: ServiceSettings
) -> Iterator[MissingMount]:
    """Yield the mounts of `parent` that its extension `spec` lacks, unless the user has removed them explicitly."""
    present = {each.mount_path for mounts in (spec.volumes, spec.binds, spec.scratch) for each in mounts}
    decided = {each.path for each in own.patch}
    mounts: list[VolumeMount | BindMount] = [*parent.volumes, *parent.binds]
    for mount in mounts:
        path = mount.mount_path
        if isinstance(mount, VolumeMount):
            field, kind, source = "volumes", "volume", mount.name
            has_flag = not (mount.per_replica or mount.sub_path)
        else:
            field, kind, source, has_flag = "binds", "host path", mount.host_path, True
        if path in present or (field, path) in decided:
            continue
        database = _describe_database_in(spec, path)
        flag = f"`-v {source}:{path}:shared`" if has_flag else "the same shared mount"
        yield MissingMount(
            f"it does not get the {kind} {source}, which {own.extends} has at {path}, so it does not see that data"
            f"{database}. If both may write there at once, set {flag} for {own.extends} and then for this service;"
            f" if it does not need the data, set `--remove {field}.{path}` for this service",
            bool(database),
        )


def _describe_database_in(spec: AppSpec | JobSpec, mount_path: str) -> str:
    """Return a clause about the variable that names a database file in `mount_path`, or ""."""
    for variable, value in sorted(spec.env.items()):
        files = [each.name for each in list_database_addresses({variable: value}) if not each.host]
        for name in files or [value] * value.endswith(DATABASE_FILE_SUFFIXES):
            path = PurePosixPath("/", name.lstrip("/"))
            if name.startswith("/") and path.is_relative_to(mount_path):
                return f", although {variable} names a database in it"
    return ""
