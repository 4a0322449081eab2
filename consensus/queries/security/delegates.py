"""Delegates: objects that act on a user's behalf without a request, and the permissions that they need.

Examples are pipelines, scheduled jobs, backup schedules, image updates, alert receivers and log exports.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping

from msgspec import Struct

from consensus.authorization.access import Access, RequiredPermission
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSpec, DirectoryTarget
from consensus.model.host_access import host_access, is_delegated_to_ordinary_users
from consensus.model.job import JobSpec
from consensus.model.mounts import BindMount
from consensus.model.namespace import strip_namespace
from consensus.model.ownership import DelegateKind, make_ownership_id
from consensus.model.pipeline import Pipeline
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from consensus.store.tables import list_keys

EXPORTS = ("logging", "tracing")
"""The settings sections that send data to an `endpoint`."""
Needs = tuple[tuple[RequiredPermission, ...], ...]
"""Permission requirements. Every inner tuple must be satisfied, by at least one of its elements."""
_INDEX = re.compile(r"\[[0-9]+\]")


class Delegate(Struct, frozen=True, kw_only=True):
    """An object that acts on a user's behalf.

    Attributes:
        namespace: None if the object is cluster-wide.
        resource: the object's name in events and alerts.
        needs: the permissions that an equivalent API request would need.
        is_exposed: whether the object takes code from outside the cluster or sends data out of it.
        uses_power: whether the object currently runs or changes something that has node-level privileges.
    """

    kind: DelegateKind
    key: str
    namespace: str | None
    resource: str
    needs: Needs
    is_exposed: bool = True
    uses_power: bool = False

    @property
    def id(self) -> str:
        return make_ownership_id(self.kind, self.key)

    @property
    def display_name(self) -> str:
        """A display name, such as ``backup-schedule shop/nightly``."""
        return f"{self.kind} {'' if self.namespace is None else f'{self.namespace}/'}{strip_namespace(self.key)}"


def _make_write_permission_needs(*resources: str, access: Access = Access.OPERATE) -> Needs:
    return (
        tuple(
            RequiredPermission(access, f"{resource}:{verb}") for resource in resources for verb in ("update", "create")
        ),
    )


def has_node_privileges(state: State, spec: WorkloadSpec) -> bool:
    """Return whether only users with node-level privileges may choose what the containers of `spec` run."""
    return not is_delegated_to_ordinary_users(spec) and bool(list_node_privileges(state, spec))


def list_workloads(state: State, namespace: str) -> Iterator[AppSpec | JobSpec]:
    for table in ("apps", "jobs"):
        yield from (getattr(state, table)[key].spec for key in list_keys(state, table, namespace))


def list_specs_changed_by_pipeline(state: State, pipeline: Pipeline) -> Iterable[WorkloadSpec]:
    """Return the specs that the runs of `pipeline` change."""
    if pipeline.spec.stack_config is not None:
        return list_workloads(state, pipeline.namespace)
    app = state.apps.get(find_or_make_row_key(make_namespace_lookup(state, "apps"), pipeline.namespace, pipeline.app))
    return () if app is None or pipeline.spec.deployment_config is None else (app.spec,)


def find_authorizing_pipeline(state: State, key: str) -> Pipeline | None:
    """Return the pipeline whose owner authorizes this pipeline: itself or, for a preview, the original stack's."""
    pipeline = state.pipelines.get(key)
    if pipeline is None or pipeline.preview_of is None:
        return pipeline
    return find_stack_pipeline(state, pipeline.preview_of.stack)


def _make_pipeline_delegate(state: State, key: str) -> Delegate | None:
    if (pipeline := find_authorizing_pipeline(state, key)) is None:
        return None
    return Delegate(
        kind="pipeline",
        key=pipeline.name,
        namespace=pipeline.namespace,
        resource=f"pipeline/{pipeline.name}",
        needs=_make_write_permission_needs("apps"),
        uses_power=any(has_node_privileges(state, spec) for spec in list_specs_changed_by_pipeline(state, pipeline)),
    )


def _make_job_delegate(state: State, key: str) -> Delegate | None:
    job = state.jobs.get(key)
    if job is None or job.spec.schedule is None:
        return None
    return Delegate(
        kind="job",
        key=key,
        namespace=job.spec.namespace,
        resource=f"job/{key}",
        needs=_make_write_permission_needs("jobs"),
        is_exposed=False,
        uses_power=has_node_privileges(state, job.spec),
    )


def _make_backup_delegate(state: State, key: str) -> Delegate | None:
    schedule = state.backup_schedules.get(key)
    if schedule is None:
        return None
    runs_commands = () if schedule.spec.dump is None else ((RequiredPermission(Access.OPERATE, "containers:exec"),),)
    return Delegate(
        kind="backup-schedule",
        key=key,
        namespace=state.volumes[schedule.spec.volume].namespace,
        resource=f"volume/{schedule.spec.volume}",
        needs=((RequiredPermission(Access.OPERATE, "volumes:update"),), *runs_commands),
        uses_power=_backup_needs_node_privileges(schedule.spec),
    )


def _backup_needs_node_privileges(spec: BackupSpec) -> bool:
    """Return whether the backups use a node's directory or its own S3 credentials, or run privileged commands."""
    if isinstance(spec.target, DirectoryTarget) or spec.target.access_key_id is None:
        return True
    return spec.approval is not None and bool(spec.approval.powers)


def _find_image_update_delegate(state: State, key: str) -> Delegate | None:
    app = state.apps.get(key)
    return None if app is None else make_image_update_delegate(state, app.spec)


def make_image_update_delegate(state: State, spec: AppSpec) -> Delegate | None:
    """Return the delegate for the image updates that `spec` configures, or None if it has none."""
    if spec.image_updates is None:
        return None
    rolls_out = spec.image_updates.mode == "auto"
    return Delegate(
        kind="image-updates",
        key=spec.name,
        namespace=spec.namespace,
        resource=f"app/{spec.name}",
        needs=_make_write_permission_needs("apps", "deployments"),
        is_exposed=rolls_out,
        uses_power=rolls_out and has_node_privileges(state, spec),
    )


def _make_receiver_delegate(state: State, key: str) -> Delegate | None:
    if key not in state.alert_receivers:
        return None
    needs = _make_write_permission_needs("alert-receivers", access=Access.ADMIN)
    return Delegate(kind="alert-receiver", key=key, namespace=None, resource=f"alert-receiver/{key}", needs=needs)


def _make_export_delegate(state: State, key: str) -> Delegate | None:
    endpoint = state.settings.get(f"{key}.endpoint")
    if key not in EXPORTS or endpoint is None or not endpoint.value:
        return None
    needs = ((RequiredPermission(Access.ADMIN, "cluster:update"),),)
    return Delegate(kind="export", key=key, namespace=None, resource=f"export/{key}", needs=needs)


_KINDS: Mapping[DelegateKind, tuple[Callable[[State], Iterable[str]], Callable[[State, str], Delegate | None]]] = {
    "pipeline": (lambda state: state.pipelines, _make_pipeline_delegate),
    "job": (lambda state: state.jobs, _make_job_delegate),
    "backup-schedule": (lambda state: state.backup_schedules, _make_backup_delegate),
    "image-updates": (lambda state: state.image_checks, _find_image_update_delegate),
    "alert-receiver": (lambda state: state.alert_receivers, _make_receiver_delegate),
    "export": (lambda _: EXPORTS, _make_export_delegate),
}


def find_delegate(state: State, kind: DelegateKind, key: str) -> Delegate | None:
    """Return the delegate, or None if the object is missing or never acts automatically.

    For a preview, the original stack's delegate is returned.
    """
    return _KINDS[kind][1](state, key)


def list_delegates(state: State) -> Iterator[Delegate]:
    """Yield all delegates, ordered by kind and key. Previews are represented by their original stacks."""
    for list_candidates, describe in _KINDS.values():
        for key in sorted(list_candidates(state)):
            if (delegate := describe(state, key)) is not None and delegate.key == key:
                yield delegate


def list_node_privileges(state: State, spec: WorkloadSpec) -> set[str]:
    """Return the spec's node-level privileges as strings, such as ``privileged`` or ``binds /etc``."""
    powers = set()
    for path, value in host_access(spec).items():
        for item in value if isinstance(value, list) else [value]:
            detail = f"{item.host_path}{'' if item.read_only else ' rw'}" if isinstance(item, BindMount) else item
            powers.add(_INDEX.sub("", path) + ("" if item is True else f" {detail}"))
    for mount in spec.all_volume_mounts:
        if (volume := state.volumes.get(mount.name)) is not None and volume.is_disguised_bind_mount:
            powers.add(f"volumes {mount.name}")
    return powers
