"""Diffs a stack's desired state against the cluster, and plans the API operations that apply it. Does no I/O."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import HOOK, OWNER, ComposeContent, DeployNote, DesiredObjects, Owner
from api.deploy_engine.plan.route_and_port_moves import RoutesAndPorts, map_moving_routes_and_ports
from api.deploy_engine.plan.volume_policies import list_policy_changes, to_policy_request
from api.dispatch.batch import CertificateUpload, Operation
from api.specs.image_digest_pinning import strip_image_digests
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_change_blockers import find_running_deployment, find_target_spec
from consensus.authorization.access import Access, RequiredPermission
from consensus.log.feature_levels import ENDING_APPS, STACK_STATES
from consensus.model.anonymous_volume import upgrade_legacy_volumes
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.config_file import ConfigFile
from consensus.model.job import JobSpec
from consensus.model.mount_passwords import hide_passwords
from consensus.model.mounts import DataMount, normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.secret_and_config_versions import encode_as_text, make_version_row_key
from consensus.model.spec_merge import sort_keyed_lists
from consensus.model.volume import Volume
from consensus.model.volume_group import PolicyRequest
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.apps.dependencies import count_replicas_before_stop, is_app_stopped, list_ended_replicas
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.operations.migrations import must_not_rerun_after_abort
from consensus.queries.rollouts.database_passwords import find_auto_rotating_server
from consensus.queries.rollouts.secret_and_config_rollouts import follows_newest_version, has_pending_version
from consensus.queries.stacks.migrated_data import has_failed_on_newer_data
from consensus.queries.volumes.data_holds import explain_data_hold, is_held
from consensus.queries.volumes.volume_groups import find_replication_policy
from consensus.store.name_resolution import find_or_make_row_key, find_row_key
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label

_POLICY, _POLICIES = "network-policy", "/security/network-policies"
Verb = Literal["create", "update", "start", "stop", "restart", "run", "delete", "none"]


DISMISS = RequiredPermission(Access.OPERATE, "deployments:update")
"""The permission required for the `dismisses` option of `plan_changes`."""


class PlannedChange(Struct, frozen=True):
    """The planned change to one object in a deploy.

    Attributes:
        kind: app, job, volume, secret, config-file, certificate or network-policy.
        operation: the API operation to run, or None if nothing changes.
        spec: the spec of a created or updated app or job. It becomes the body of `operation` once its images are
            resolved.
        deployment_id: a rollout in progress that already leads to the desired spec.
        before: the current spec of an updated app or job, with its pinned versions, or the row of another updated
            object.
        after: the object after the change, without pinned versions.
        release: an operation that frees the app's domains and ports for other apps. It runs before the `operation` of
            any change in the plan.
        follow_ups: further operations for this object, which run after the `operation` of every change in the plan.
        warning: why the object will not reach its desired state.
    """

    kind: str
    name: str
    verb: Verb
    operation: Operation | None = None
    spec: AppSpec | JobSpec | None = None
    deployment_id: str | None = None
    before: Struct | None = None
    after: Struct | None = None
    release: Operation | None = None
    follow_ups: tuple[Operation, ...] = ()
    warning: str = ""

    def with_spec_as_body(self, complete: Callable[[Any], WorkloadSpec]) -> PlannedChange:
        """Return a copy whose operation has `complete(spec)` as its body."""
        if self.operation is None or self.spec is None:
            return self
        return replace(self, operation=replace(self.operation, body=_make_spec_body(complete(self.spec))))


class Misplaced(Exception):
    """An object in the stack's namespace belongs to something else, or is missing. The message names the object."""


def _make_ownership_error(kind: str, name: str, namespace: str, owner: Owner | None) -> Misplaced:
    return Misplaced(
        f"{kind} {name!r} of namespace {namespace!r} does not belong to the {owner}; "
        f"use another name or namespace, or delete that {kind} first"
    )


def plan_changes(
    state: State,
    namespace: str,
    wanted: DesiredObjects,
    *,
    owner: Owner | None = None,
    prune: bool = False,
    same_secrets: Collection[str] = (),
    dismisses: bool = False,
) -> Iterator[PlannedChange]:
    """Yield the changes that bring a namespace to the desired state, in execution order.

    An app is compared with what it actually runs. It is therefore also updated if its secrets or configs change, or if
    a rollback left it with older versions of them.

    Args:
        prune: whether to delete the apps and jobs of `owner` that are no longer desired. Volumes, secrets and configs
            stay.
        same_secrets: the secrets that already have the desired value.
        dismisses: whether to dismiss the failed rollouts of apps that already have the desired spec.

    Raises:
        Misplaced: an app or job with the same name does not belong to `owner`, or an external volume does not exist.
    """
    present = {
        name: app
        for name, app in _map_existing_workloads(
            state, "apps", namespace, wanted.apps, owner if prune else None
        ).items()
        if owner is None or owner.claims(app.spec.labels, is_wanted=name in wanted.apps)
    }
    yield from _plan_app_job_conversions(state, namespace, wanted, owner)
    if prune:
        # First, because another app may take over a published port.
        for name in present.keys() - wanted.apps.keys() - wanted.jobs.keys():
            if HOOK not in present[name].spec.labels:
                yield PlannedChange("app", name, "delete", _make_operation("DELETE", f"/apps/{name}", namespace))
    yield from _plan_volumes(state, namespace, wanted)
    contents = list(_plan_secrets_and_configs(state, namespace, wanted, same_secrets))
    yield from contents
    yield from _plan_certificates(state, namespace, wanted, owner)
    renewed = {(each.kind, each.name) for each in contents if each.verb == "update"}
    yield from _plan_network_policies(state, namespace, wanted, owner, prune=prune)
    moving = map_moving_routes_and_ports({name: app.spec for name, app in present.items()}, wanted.apps)
    for name in _sort_apps_by_dependency(wanted.apps):
        spec = wanted.apps[name]
        app = present.get(name)
        if app is None:
            if _find_or_make_row_key(state, "apps", namespace, name) in state.apps:
                raise _make_ownership_error("app", name, namespace, owner)
            yield PlannedChange("app", name, "create", _make_operation("POST", "/deploy", namespace), spec)
            continue
        if is_held(state, app.name):
            yield PlannedChange("app", name, "none", warning=explain_data_hold(app.name))
            continue
        planned = _plan_existing_app_change(state, app, wanted, is_renewed=_mounts_updated_content(spec, renewed))
        if name in wanted.paused and spec.is_global and not is_app_stopped(state, app):
            planned = replace(planned, follow_ups=(_make_operation("POST", f"/apps/{name}/stop", namespace),))
        if planned.verb == "none" and name in wanted.restarts:
            restart = _make_operation("POST", "/restart", namespace, {"name": name})
            planned = replace(planned, verb="restart", operation=restart)
        if name in moving and planned.spec is not None:
            planned = replace(planned, release=_plan_endpoint_release(state, app, moving[name]))
        # If there is a new rollout, its result decides whether the failure is over.
        if dismisses and app.failed_rollout in state.deployments and not (planned.spec or planned.deployment_id):
            dismissal = _make_operation("POST", f"/deployments/{app.failed_rollout}/dismiss", namespace)
            planned = replace(planned, follow_ups=(*planned.follow_ups, dismissal))
        yield planned
    yield from _plan_jobs(state, namespace, wanted, owner, prune=prune)


def _plan_app_job_conversions(
    state: State, namespace: str, wanted: DesiredObjects, owner: Owner | None
) -> Iterator[PlannedChange]:
    """Plan the deletion of `owner`'s apps that become jobs, and vice versa. An app and a job cannot share a name."""
    for kind, table, names in (("app", "apps", wanted.jobs), ("job", "jobs", wanted.apps)):
        for name, row in _map_existing_workloads(state, table, namespace, names, None).items():
            if owner is not None and owner.claims(row.spec.labels, is_wanted=False):
                yield PlannedChange(kind, name, "delete", _make_operation("DELETE", f"/{table}/{name}", namespace))


def _plan_endpoint_release(state: State, app: App, moving: RoutesAndPorts) -> Operation:
    """Plan an update that removes the `moving` domains and ports from an app.

    The update does not replace any replicas, so the domains and ports are free within the same Raft log entry.
    """
    spec = moving.remove_from(to_request_spec(state, app.spec))
    if spec.update_strategy is not None and spec.update_strategy.hooks is not None:
        spec = replace(spec, update_strategy=replace(spec.update_strategy, hooks=None))
    return _make_operation("PUT", f"/apps/{strip_namespace(app.name)}", app.spec.namespace, _make_spec_body(spec))


def convert_pinned_versions_for_request[W: WorkloadSpec](state: State, spec: W) -> W:
    """Convert a stored spec's pinned secret and config versions into the form used in a request.

    A mount keeps an explicit version number only if that version still exists and is not the newest. The mount of an
    add-on database's password never keeps a version number, because the server accepts only the newest password.
    """

    def name(table: str, mount: DataMount) -> DataMount:
        row = getattr(state, table).get(_find_or_make_row_key(state, table, spec.namespace, mount.name))
        if mount.has_fixed_version:
            return replace(mount, pinned=0)
        if row is None or mount.used_version not in row.versions or mount.used_version == row.version:
            return _unpin_mount(mount)
        if table == "secrets" and find_auto_rotating_server(state, row) is not None:
            return _unpin_mount(mount)
        skipped = row.version if state.feature_level >= STACK_STATES else 0
        return replace(mount, pinned=0, version=mount.used_version, skipped=skipped)

    return secret_and_config_usage.transform_secret_and_config_mounts(spec, name)


def to_request_spec[W: WorkloadSpec](state: State, stored: W) -> W:
    """Return the request spec that leaves a running app or job unchanged.

    A mount that is about to get a new version gets no version number, because it would otherwise keep the old version
    while other services switch to the new one.
    """
    app = state.apps.get(stored.name)

    def release(table: str, mount: DataMount) -> DataMount:
        if app is None:
            return _unpin_mount(mount) if mount.skipped and follows_newest_version(state, table, mount) else mount
        return _unpin_mount(mount) if has_pending_version(state, app, table, mount) else mount

    return convert_pinned_versions_for_request(
        state,
        to_user_facing_spec(
            state, secret_and_config_usage.transform_secret_and_config_mounts(stored, release), pins=True
        ),
    )


def _unpin_mount(mount: DataMount) -> DataMount:
    return replace(mount, pinned=0, version=None, skipped=0)


def _plan_existing_app_change(state: State, app: App, wanted: DesiredObjects, *, is_renewed: bool) -> PlannedChange:
    """Plan the change to an existing app. `is_renewed` says that one of its secrets or configs gets a new version."""
    name, namespace = strip_namespace(app.name), app.spec.namespace
    spec, deployment, coming = wanted.apps[name], find_running_deployment(state, app), find_target_spec(state, app)
    # The number of replicas of a global app follows from the nodes.
    is_unsized = name in wanted.unsized or (spec.is_global and coming.is_global)
    if name in wanted.paused and not spec.is_global:
        spec, is_unsized = replace(spec, replicas=0), False
    may_start = wanted.starts and name not in wanted.paused
    resumes = may_start and is_app_stopped(state, app) and (is_unsized or spec.replicas > 0)
    replicas = (count_replicas_before_stop(state, app) or 1) if resumes else coming.replicas
    starts = state.feature_level >= ENDING_APPS and (resumes or (may_start and list_ended_replicas(state, app)))
    # Its failure would otherwise block every change to the services that wait for it.
    starts = starts or (name not in {*wanted.paused, *wanted.completed} and has_failed_on_newer_data(state, app))
    start = _make_operation("POST", f"/apps/{name}/start", namespace)

    def is_wanted(present: AppSpec) -> bool:
        if name in wanted.kept:
            return is_unsized or present.replicas == spec.replicas
        if wanted.pins:
            sized = replace(spec, replicas=present.replicas) if is_unsized else spec
            return not is_renewed and _is_same_spec(to_request_spec(state, present), sized)
        has_contents = not (is_renewed or any(_list_outdated_mounts(state, present)))
        return has_contents and is_present(state, present, spec, is_unsized=is_unsized)

    # Without a record of the stop, a start might bring another number of replicas than the file's.
    is_known = not resumes or app.name in state.stopped_apps
    if starts and is_known and deployment is None and is_wanted(replace(coming, replicas=replicas)):
        return PlannedChange("app", name, "start", start)
    if not resumes and is_wanted(coming):
        return PlannedChange("app", name, "none", deployment_id=None if deployment is None else deployment.id)
    if not resumes and deployment is not None and is_wanted(app.spec):
        rollback = _make_operation("POST", f"/deployments/{deployment.id}/rollback", namespace)
        retries = (start,) if may_start and spec.replicas and must_not_rerun_after_abort(state, app) else ()
        after = to_user_facing_spec(state, app.spec)
        return PlannedChange("app", name, "update", rollback, before=coming, after=after, follow_ups=retries)
    if is_unsized and not spec.is_global:
        spec = replace(spec, replicas=replicas)
    update = _make_operation("PUT", f"/apps/{name}", namespace)
    # An update that replaces no replicas, such as a route change, would not restart the exited ones.
    follow_ups = (start,) if starts and spec.replicas else ()
    return PlannedChange("app", name, "update", update, spec, before=coming, after=spec, follow_ups=follow_ups)


def _list_outdated_mounts(state: State, spec: AppSpec) -> Iterator[DataMount]:
    """Yield the secret and config mounts of a stored spec that should use the newest version but use an older one."""
    for table in secret_and_config_usage.FIELDS:
        for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table):
            row = getattr(state, table).get(mount.name)
            if row is not None and mount.on_change != "none" and not mount.version and 0 < mount.pinned < row.version:
                yield mount


def plan_deletions(
    state: State, namespace: str, wanted: DesiredObjects, *, volumes: bool = False
) -> Iterator[PlannedChange]:
    """Plan the deletion of the existing objects in `wanted`. Volumes are included only if `volumes` is set."""
    kinds: tuple[tuple[str, str, str, Iterable[str]], ...] = (
        ("app", "apps", "apps", wanted.apps),
        ("job", "jobs", "jobs", wanted.jobs),
        ("secret", "secrets", "security/secrets", wanted.secrets),
        ("config-file", "config_files", "config-files", wanted.configs),
        ("certificate", "certificates", "certificates", wanted.certificates),
        ("volume", "volumes", "volumes", wanted.volumes if volumes else ()),
    )
    for kind, table, path, names in kinds:
        for name in names:
            if _find_or_make_row_key(state, table, namespace, name) in getattr(state, table):
                operation = _make_operation("DELETE", f"/{path}/{name}", namespace)
                if kind == "volume":
                    # Force it, because the apps' containers are still stopping.
                    operation = replace(operation, path=f"{operation.path}&force=true")
                yield PlannedChange(kind, name, "delete", operation)
    for name in wanted.policies:
        if name in state.network_policies:
            yield PlannedChange(_POLICY, name, "delete", Operation("DELETE", f"{_POLICIES}/{name}"))


def _list_rows_of_owner(state: State, table: str, namespace: str, owner: Owner) -> list[Any]:
    found = (row for label in owner.labels for row in list_rows_by_label(state, table, namespace, label, owner.name))
    return list({row.name: row for row in found}.values())


def _map_existing_workloads(
    state: State, table: str, namespace: str, names: Iterable[str], owner: Owner | None
) -> dict[str, Any]:
    """Return the apps or jobs in `namespace` that have one of `names` or `owner`'s label, by unqualified name."""
    home = make_namespace_lookup(state, table)
    keys = (key for name in names if (key := find_row_key(home, namespace, name)) is not None)
    owned = [] if owner is None else _list_rows_of_owner(state, table, namespace, owner)
    return {strip_namespace(row.name): row for row in (*owned, *(getattr(state, table)[key] for key in keys))}


def _plan_network_policies(
    state: State, namespace: str, wanted: DesiredObjects, owner: Owner | None, *, prune: bool
) -> Iterator[PlannedChange]:
    """Plan the changes to network policies. They are applied before the apps that they protect."""
    for name, policy in wanted.policies.items():
        existing = state.network_policies.get(name)
        if existing == policy:
            yield PlannedChange(_POLICY, name, "none")
        elif existing is None:
            yield PlannedChange(_POLICY, name, "create", Operation("POST", _POLICIES, _make_body(policy)))
        else:
            update = Operation("PUT", f"{_POLICIES}/{name}", _make_body(policy))
            yield PlannedChange(_POLICY, name, "update", update, before=existing, after=policy)
    if not prune or owner is None:
        return
    for policy in _list_rows_of_owner(state, "network_policies", namespace, owner):
        if (name := policy.name) not in wanted.policies and HOOK not in policy.labels:
            yield PlannedChange(_POLICY, name, "delete", Operation("DELETE", f"{_POLICIES}/{name}"))


def _plan_jobs(
    state: State, namespace: str, wanted: DesiredObjects, owner: Owner | None, *, prune: bool
) -> Iterator[PlannedChange]:
    present = _map_existing_workloads(state, "jobs", namespace, wanted.jobs, owner if prune else None)
    if prune and owner is not None:
        for name, each in present.items():
            labels = each.spec.labels
            is_wanted = name in wanted.jobs or name in wanted.apps
            if not is_wanted and owner.claims(labels, is_wanted=False) and HOOK not in labels:
                yield PlannedChange("job", name, "delete", _make_operation("DELETE", f"/jobs/{name}", namespace))
    for name, spec in wanted.jobs.items():
        job = present.get(name)
        if job is not None and owner is not None and not owner.claims(job.spec.labels, is_wanted=True):
            raise _make_ownership_error("job", name, namespace, owner)
        if job is not None and name in wanted.repeated:
            yield PlannedChange("job", name, "delete", _make_operation("DELETE", f"/jobs/{name}", namespace))
        if job is None or name in wanted.repeated:
            yield PlannedChange("job", name, "create", _make_operation("POST", "/jobs", namespace), spec)
            continue
        follow_ups: tuple[Operation, ...] = ()
        if name in wanted.paused and spec.schedule and job.spec.suspended:
            spec = replace(spec, suspended=True)
        elif name in wanted.paused and spec.schedule:
            # Only this request counts as a pause; a spec with `suspended` would be a manual change.
            follow_ups = (_make_operation("POST", f"/jobs/{name}/suspend", namespace),)
        if _is_same_spec(to_user_facing_spec(state, job.spec), spec):
            yield PlannedChange("job", name, "none", follow_ups=follow_ups)
            continue
        update = _make_operation("PUT", f"/jobs/{name}", namespace)
        yield PlannedChange("job", name, "update", update, spec, before=job.spec, after=spec, follow_ups=follow_ups)
        if _is_same_spec(replace(to_user_facing_spec(state, job.spec), service_links=spec.service_links), spec):
            # The job was stored before `service_links` existed, and must not run again for it.
            continue
        # The update itself starts a job that was suspended and never ran.
        if not (spec.schedule or spec.suspended or job.next_number == 1):
            yield PlannedChange("job", name, "run", _make_operation("POST", f"/jobs/{name}/trigger", namespace))


def _plan_volumes(state: State, namespace: str, wanted: DesiredObjects) -> Iterator[PlannedChange]:
    for name in sorted(wanted.external):
        if _find_or_make_row_key(state, "volumes", namespace, name) not in state.volumes:
            raise Misplaced(
                f"volumes.{name}: external, but there is none in namespace {namespace!r}; create it with"
                f" `hivemind volume create {name} --namespace {namespace}`"
            )
    updates = {
        strip_namespace(volume.name): _plan_volume_policy_update(state, namespace, volume, request)
        for volume, request in list_policy_changes(state, namespace, wanted)
    }
    for name, volume in wanted.volumes.items():
        if _find_or_make_row_key(state, "volumes", namespace, name) in state.volumes:
            yield updates.pop(name, PlannedChange("volume", name, "none"))
        else:
            body = {key: value for key, value in _make_body(volume).items() if not key.startswith("created_")}
            if "node_id" in body:
                body["node"] = body.pop("node_id")
            body |= _make_body(wanted.volume_policies.get(name, PolicyRequest()))
            yield PlannedChange("volume", name, "create", _make_operation("POST", "/volumes/create", namespace, body))
    yield from updates.values()  # the volumes of individual replicas


def _plan_volume_policy_update(state: State, namespace: str, volume: Volume, request: PolicyRequest) -> PlannedChange:
    name, present = strip_namespace(volume.name), find_replication_policy(state, volume.name)
    update = _make_operation("PATCH", f"/volumes/{name}", namespace, _make_body(request))
    before, after = to_policy_request(present), to_policy_request(request.apply_to(present))
    if present.auto_copies and request.copies == present.copies:
        # The file pins the number that Hivemind had chosen.
        before = replace(before, copies=None)
    return PlannedChange("volume", name, "update", update, before=before, after=after)


def describe_volume_differences(state: State, namespace: str, wanted: DesiredObjects) -> Iterator[DeployNote]:
    """Yield a note for each existing volume that keeps settings that differ from those in `wanted`."""
    for name, volume in wanted.volumes.items():
        present = state.volumes.get(_find_or_make_row_key(state, "volumes", namespace, name))
        if present is None:
            continue
        settings = [
            # A file that says nothing about the type leaves it open.
            ("type", present.type, volume.type if volume.type != "local" else None),
            *(
                (field, *(text and hide_passwords(text) for text in (getattr(present, field), getattr(volume, field))))
                for field in ("server", "path", "mount_options")
            ),
            ("size", present.size_bytes, volume.size_bytes),
        ]
        kept = [f"{field} {old}" for field, old, new in settings if None not in (old, new) and old != new]
        if kept:
            yield DeployNote(f"volume {name}", f"keeps its {', '.join(kept)}: it already exists")


def refuse_changed_volume_locations(state: State, namespace: str, wanted: DesiredObjects) -> Iterator[DeployNote]:
    """Yield a refusal for each existing volume whose directory or server differs from the one in `wanted`."""
    if namespace in state.clones or namespace in state.previews:
        return  # Their volumes are local, whatever the files say.
    for name, volume in wanted.volumes.items():
        present = state.volumes.get(_find_or_make_row_key(state, "volumes", namespace, name))
        if present is None or volume.path is None:
            continue
        old, new = _describe_location(present), _describe_location(volume)
        if old != new:
            message = (
                f"the volume exists as {old}, and cannot become {new}. To use the new location, rename the volume in"
                " the file; its files are not copied. Otherwise, change driver_opts back"
            )
            yield DeployNote(f"volumes.{name}.driver_opts", message, refused=True)


def _describe_location(volume: Volume) -> str:
    if volume.path is None:
        return f"a volume of type {volume.type}"
    path = hide_passwords(normalize_path(volume.path))
    return f"the directory {path}" + (f" of server {hide_passwords(volume.server)}" if volume.server else "")


def _mounts_updated_content(spec: AppSpec, renewed: Collection[tuple[str, str]]) -> bool:
    """Return whether `spec` mounts one of the `renewed` secrets or configs, and is updated when that changes."""
    return bool(renewed) and any(
        mount.version is None and mount.on_change != "none" and (kind, mount.name) in renewed
        for kind, table in (("secret", "secrets"), ("config-file", "config_files"))
        for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
    )


def _plan_secrets_and_configs(
    state: State, namespace: str, wanted: DesiredObjects, same_secrets: Collection[str]
) -> Iterator[PlannedChange]:
    """Plan the changes of secrets and configs."""
    kinds = (
        ("secret", "secrets", "/security/secrets", "/security/secrets/create", "value", wanted.secrets),
        ("config-file", "config_files", "/config-files", "/config-files", "content", wanted.configs),
    )
    for kind, table, path, creation, field, contents in kinds:
        for name, content in contents.items():
            value: dict[str, object] = {field: content.content, "encoding": content.encoding}
            if table == "config_files" and not content.content:
                # Projects mount empty files as placeholders.
                value["allow_empty"] = True
            row = getattr(state, table).get(_find_or_make_row_key(state, table, namespace, name))
            is_same = (
                name in same_secrets
                if table == "secrets"
                else row is not None and _config_has_content(state, row, content)
            )
            if row is not None and is_same:
                yield PlannedChange(kind, name, "none")
            elif row is not None:
                operation = _make_operation("PUT", f"{path}/{name}", namespace, value)
                yield PlannedChange(kind, name, "update", operation, before=row, after=content)
            else:
                labels = {label: text or "" for label, text in content.labels.items()}
                body = {"name": name, "namespace": namespace, "labels": labels, **value}
                yield PlannedChange(kind, name, "create", _make_operation("POST", creation, namespace, body))


def _plan_certificates(
    state: State, namespace: str, wanted: DesiredObjects, owner: Owner | None
) -> Iterator[PlannedChange]:
    release = owner.name if owner is not None and owner.label == OWNER else ""
    for name, pem in wanted.certificates.items():
        row = state.certificates.get(_find_or_make_row_key(state, "certificates", namespace, name))
        body = {"certificate": pem.chain, "key": pem.key}
        if row is None or row.source != "uploaded":
            body |= {"name": name, "namespace": namespace}
            path = f"/certificates?namespace={namespace}"
            upload = CertificateUpload("POST", path, body, wanted.certificate_releases.get(name, release))
            yield PlannedChange("certificate", name, "create", upload)
        elif row.issued is not None and _split_pem_blocks(row.issued.chain) <= _split_pem_blocks(pem.chain):
            yield PlannedChange("certificate", name, "none")
        else:
            yield PlannedChange(
                "certificate", name, "update", _make_operation("PUT", f"/certificates/{name}", namespace, body)
            )


def _split_pem_blocks(chain: str) -> frozenset[str]:
    """Return the set of certificates in a PEM chain, ignoring their order and whitespace."""
    return frozenset("".join(chain.split()).split("-----ENDCERTIFICATE-----")) - {""}


def _config_has_content(state: State, row: ConfigFile, content: ComposeContent) -> bool:
    stored = state.config_versions[make_version_row_key(row.name, row.version)]
    return encode_as_text(stored.content) == (content.content, content.encoding)


def _find_or_make_row_key(state: State, table: str, namespace: str, name: str) -> str:
    return find_or_make_row_key(make_namespace_lookup(state, table), namespace, name)


def _make_operation(method: str, path: str, namespace: str, body: Mapping[str, Any] | None = None) -> Operation:
    return Operation(method, f"{path}?namespace={namespace}", body)


def _make_body(row: Struct) -> dict[str, Any]:
    body: dict[str, Any] = msgspec.to_builtins(row)
    return body


def _make_spec_body(spec: WorkloadSpec) -> dict[str, Any]:
    """Return a spec as a request body. A global app's stored count follows from the nodes, and cannot be requested."""
    return _make_body(replace(spec, replicas=1) if isinstance(spec, AppSpec) and spec.is_global else spec)


def _sort_apps_by_dependency(apps: Mapping[str, AppSpec]) -> Iterator[str]:
    """Yield the names, each after the apps that it depends on."""
    started: set[str] = set()
    done: set[str] = set()
    # Without recursion, because a chain of dependencies may be long.
    waiting = [*apps][::-1]
    while waiting:
        name = waiting.pop()
        if name in done or name not in apps:
            continue
        if name in started:
            done.add(name)
            yield name
            continue
        started.add(name)
        needed = [dependency.app for dependency in apps[name].depends_on if dependency.app not in started]
        waiting += [name, *reversed(needed)]


def is_present(state: State, present: AppSpec, wanted: AppSpec, *, is_unsized: bool) -> bool:
    """Return whether the app already has the desired spec. If `is_unsized`, any number of replicas matches."""
    wanted = replace(wanted, replicas=present.replicas) if is_unsized else wanted
    return _is_same_spec(upgrade_legacy_volumes(to_user_facing_spec(state, present)), upgrade_legacy_volumes(wanted))


def _is_same_spec(present: WorkloadSpec, wanted: WorkloadSpec) -> bool:
    """Return whether two specs are equivalent.

    Image digests are compared only where `wanted` has them, because the cluster fills in the others.
    """
    digests = zip(_list_image_digests(present), _list_image_digests(wanted), strict=False)
    return _sort_mounts_and_ports(strip_image_digests(present)) == _sort_mounts_and_ports(
        strip_image_digests(wanted)
    ) and all(new in ("", old) for old, new in digests)


def _sort_mounts_and_ports(spec: WorkloadSpec) -> WorkloadSpec:
    """Sort a spec's mounts and ports, because a different order is no reason to replace a container."""
    return sort_keyed_lists(spec).map_side_containers(sort_keyed_lists)


def _list_image_digests(spec: WorkloadSpec) -> list[str]:
    return [spec.image_digest, *(side.image_digest for side in spec.side_containers)]
