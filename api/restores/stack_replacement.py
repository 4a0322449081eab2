"""Plans and commits the swap, the step of a restore that replaces a stack's objects and data.

The saved contents are converted into ordinary API operations, so that a restore passes admission like a deploy.
"""

import shlex
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace
from nacl.exceptions import CryptoError

from api.deploy_engine.check.revert_warnings import warn_of_lost_routes
from api.deploy_engine.check.second_writers import check_writers
from api.deploy_engine.commit.execution import list_named_operations
from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.plan.changes import PlannedChange, plan_changes
from api.deps import CertificateRefused
from api.dispatch.batch import Operation, dry_run_atomically, run_atomically
from api.dispatch.call import Call
from api.http.errors import Conflict, translate_refusal
from api.restores.contents import collect_namespace_contents
from api.restores.host_paths import authorise_host_path_restore
from api.restores.misplaced_data import repair_data_directories
from api.restores.objects import list_omitted_objects, list_services, map_namespace_rows
from api.restores.secret_and_config_values import SecretAndConfigPlan
from api.restores.settings import plan_settings_restore
from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import AnyCommand, BeginSwap, DeleteApp, DeleteJob, FinishSwap
from consensus.log.entry import CommandId
from consensus.log.feature_levels import REMOVABLE_SERVICE_CHECKS
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.job import JobSpec
from consensus.model.network_policy import NetworkPolicy
from consensus.model.restore import Restore
from consensus.model.service import Service, ServiceChange, ServiceCheck
from consensus.model.stack_backup_contents import (
    StackContents,
    decrypt_confidential_fields,
    encrypt_confidential_fields,
)
from consensus.outcomes import Refusal
from consensus.queries.backups.restores import is_completed_standalone_app, list_workloads_to_delete
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.state import State

_CHANGE_POLICIES = RequiredPermission(Access.OPERATE, "network-policies:update")
_VOLUME_FIELDS = ("type", "size", "labels", "path", "server", "filesystem", "mount_options", "without_quota")


class SwapPlan(Struct, frozen=True):
    changes: list[PlannedChange]
    warnings: list[str]


async def dry_run_swap(call: Call, row: Restore, begin: Sequence[AnyCommand] = ()) -> SwapPlan:
    """Dry-run the swap: raise the ApiError that it would raise, but change nothing.

    `begin` holds the commands that store a new restore's row.
    """
    first: list[AnyCommand] = [*begin, BeginSwap(row.id, row.version)]
    plan = await _plan_swap(call, row, first)
    steps = list_named_operations(plan.changes)
    await dry_run_atomically(
        call, [each for _, each in steps], [title for title, _ in steps], applied=True, first=first
    )
    return plan


async def commit_swap(call: Call, row: Restore) -> None:
    """Replace the objects and the data of a stopped stack in one Raft log entry. Raises ApiError."""
    first, previous = [BeginSwap(row.id, row.version)], None
    if row.kind in ("restore", "rollback", "undo") and not row.lacks_data:
        collect = partial(collect_namespace_contents, call.deps, call.state, row.stack, is_strict=False)
        present = await trio.to_thread.run_sync(collect)
        apps = {name: spec for name, spec in present.apps.items() if name not in row.spared}
        jobs = {name: spec for name, spec in present.jobs.items() if name not in row.spared}
        previous = encrypt_confidential_fields(replace(present, apps=apps, jobs=jobs), call.deps.seal)
    plan = await _plan_swap(call, row, first)
    steps, last = list_named_operations(plan.changes), [FinishSwap(row.id, previous, tuple(plan.warnings))]
    titles = [*(title for title, _ in steps), "data"]
    await run_atomically(call, [each for _, each in steps], titles=titles, first=first, last=last)


async def _plan_swap(call: Call, row: Restore, first: Sequence[AnyCommand]) -> SwapPlan:
    if row.paths:
        authorise_host_path_restore(call, "host_paths")
    if row.contents is None:
        return SwapPlan([], [])
    call.is_recovery = True
    try:
        contents = decrypt_confidential_fields(row.contents, call.deps.unseal)
    except CryptoError as error:
        raise Conflict("the secrets of the restore were encrypted with a key that this node lacks") from error
    contents, view = plan_settings_restore(call, row.stack, contents)
    contents, warnings = repair_data_directories(contents)
    certificates = {}
    for name, pem in contents.certificates.items():
        # Keep an existing certificate, since it may have been renewed since the backup.
        if find_row_by_name(call.state, "certificates", row.stack, name) is None:
            try:
                await call.deps.certificates.read(pem.chain, pem.key)
                certificates[name] = pem
            except CertificateRefused as error:
                warnings.append(f"certificate {name} is not restored: {error}")
    planner = _SwapPlanner(call, row, replace(contents, certificates=certificates), warnings)
    plan = await trio.to_thread.run_sync(planner.plan, first)
    return replace(plan, changes=[*plan.changes, *view])


class _SwapPlanner:
    def __init__(self, call: Call, row: Restore, contents: StackContents, warnings: list[str]) -> None:
        self._call, self._row, self._contents, self._warnings = call, row, contents, warnings
        self._stack = row.stack
        self._draft = Draft(call.state, index=0, time_s=call.now_s, command_id=CommandId("restore", 1))

    @property
    def _state(self) -> State:
        return self._draft.state

    def _apply_to_draft(self, command: AnyCommand) -> None:
        if isinstance(outcome := apply_command(self._draft, command), Refusal):
            raise translate_refusal(outcome)

    def _find_stack_row(self, table: str, name: str) -> Any:
        return find_row_by_name(self._state, table, self._stack, name)

    def _make_operation(self, method: str, path: str, body: object = None) -> Operation:
        return Operation(method, f"{path}?namespace={self._stack}", msgspec.to_builtins(body))

    def plan(self, first: Sequence[AnyCommand]) -> SwapPlan:
        for command in first:
            self._apply_to_draft(command)
        deletions = list(self._plan_deletions())
        values = SecretAndConfigPlan(self._call.deps, self._state, self._contents, self._call.author.permission_level)
        wanted = DesiredObjects(
            apps={spec.name: values.renumber_mount_versions(spec) for spec in self._list_app_specs_to_restore()},
            jobs={spec.name: values.renumber_mount_versions(spec) for spec in self._list_job_specs_to_restore()},
            policies=self._choose_network_policies(),
            certificates=self._contents.certificates,
            certificate_releases={
                name: self._contents.certificate_releases.get(name) for name in self._contents.certificates
            },
            volumes={},
            secrets={},
            configs={},
            unsized=frozenset(),
            notes=(),
            pins=True,
        )
        changes = [
            *deletions,
            *self._plan_missing_volume_creation(),
            *values.changes,
            *self._plan_standalone_services(),
        ]
        planned = list(plan_changes(self._state, self._stack, wanted))
        self._warnings += check_writers(self._call.state, self._stack, [*deletions, *planned])
        self._warnings += warn_of_lost_routes(self._call.state, self._stack, [*deletions, *planned], "restore")
        for each in planned:
            if (each.kind, each.verb) == ("app", "none") and values.changes_mounted_value(wanted.apps[each.name]):
                update = self._make_operation("PUT", f"/apps/{each.name}", wanted.apps[each.name])
                changes.append(PlannedChange("app", each.name, "update", update))
            elif each.verb not in ("none", "run"):
                changes.append(each.with_spec_as_body(lambda spec: spec))
        changes += self._plan_service_settings()
        self._warnings += (*self._warn_of_omitted_objects(), *self._contents.warnings)
        return SwapPlan(changes, [*self._warnings, *values.warnings])

    def _warn_of_omitted_objects(self) -> Iterator[str]:
        lacking = set(self._contents.omitted) - set(list_omitted_objects(self._state, self._stack))
        if (source := self._contents.git_source) is not None and find_stack_pipeline(self._state, self._stack) is None:
            lacking.discard(f"pipeline {self._stack}")
            command = shlex.join(source.make_reconnect_command(self._stack))
            yield f"the restored stack does not deploy pushes until you reconnect its repository: `hivemind {command}`"
        if lacking:
            yield f"not part of a stack's backup, so not restored: {', '.join(sorted(lacking))}"

    def _plan_deletions(self) -> Iterator[PlannedChange]:
        """Plan the deletion of the objects that the restore removes, or cannot update in place.

        The latter are apps that become jobs, jobs that become apps, and apps whose mode changes.
        """
        removed, wanted = list_workloads_to_delete(self._state, self._row), self._contents
        for name, app in map_namespace_rows(self._state, "apps", self._stack).items():
            if name in removed or name in wanted.jobs or wanted.apps.get(name, app.spec).mode != app.spec.mode:
                self._apply_to_draft(DeleteApp(app.name))
                yield PlannedChange("app", name, "delete", self._make_operation("DELETE", f"/apps/{name}"))
        for name, job in map_namespace_rows(self._state, "jobs", self._stack).items():
            if name in removed or name in wanted.apps:
                self._apply_to_draft(DeleteJob(job.name))
                yield PlannedChange("job", name, "delete", self._make_operation("DELETE", f"/jobs/{name}"))
        for name, policy in map_namespace_rows(self._state, "network_policies", self._stack).items():
            if STACK_LABEL in policy.labels and name not in wanted.policies and self._may_change_network_policies:
                yield PlannedChange(
                    "network-policy", name, "delete", Operation("DELETE", f"/security/network-policies/{name}")
                )

    @property
    def _may_change_network_policies(self) -> bool:
        return self._call.identity.get_allowed_namespaces(_CHANGE_POLICIES).holds(None)

    def _choose_network_policies(self) -> dict[str, NetworkPolicy]:
        """Return the saved network policies that can be restored, and warn about the others.

        Policy names are unique across the cluster, so another namespace may have taken a name.
        """
        chosen = {}
        for name, policy in self._contents.policies.items():
            present = self._state.network_policies.get(name)
            if present is not None and present.namespace != self._stack:
                self._warnings.append(f"network policy {name} is not restored: another namespace has that name")
            elif self._may_change_network_policies:
                chosen[name] = policy
            elif present != policy:
                self._warnings.append(
                    f"network policy {name} is not restored: that needs {_CHANGE_POLICIES.permission}"
                )
        return chosen

    def _list_app_specs_to_restore(self) -> Iterator[AppSpec]:
        for name, spec in self._contents.apps.items():
            app = self._find_stack_row("apps", name)
            if app is not None and is_completed_standalone_app(self._state, app.spec):
                continue
            if spec.is_global:
                yield replace(spec, replicas=1)
            else:
                yield replace(spec, replicas=0) if name in self._contents.finished else spec

    def _list_job_specs_to_restore(self) -> Iterator[JobSpec]:
        """Yield the job specs to restore, suspending any unscheduled job that would otherwise run.

        Such a job, for example a migration, must not run again, because the restored data already has its result.
        """
        for name, spec in self._contents.jobs.items():
            job = self._find_stack_row("jobs", name)
            would_run = not (spec.schedule or spec.suspended) and (job is None or job.next_number == 1)
            if would_run:
                self._warnings.append(f"job {name} is suspended, so that it does not run a second time")
            yield replace(spec, suspended=True) if would_run else spec

    def _plan_missing_volume_creation(self) -> Iterator[PlannedChange]:
        """Plan the creation of the missing volumes. Existing volumes keep their settings."""
        for name, volume in self._contents.volumes.items():
            if self._find_stack_row("volumes", name) is not None:
                continue
            body = {"name": name, **{field: getattr(volume, field) for field in _VOLUME_FIELDS}}
            body["mount_options"] = self._contents.mount_options.get(name, volume.mount_options)
            if volume.type == "hostpath" and volume.node_id in self._state.nodes:
                body["node"] = volume.node_id
            if (policy := self._contents.volume_policies.get(name)) is not None:
                body |= {"copies": policy.copies, "pooled": policy.pooled, "failover": policy.failover}
                body["max_loss"] = policy.max_loss_s
                body["sync_interval"] = min(policy.sync_interval_s, policy.max_sync_interval_s)
            yield PlannedChange("volume", name, "create", self._make_operation("POST", "/volumes/create", body))

    def _plan_standalone_services(self) -> Iterator[PlannedChange]:
        for name, service in self._contents.services.items():
            if service.own and self._find_stack_row("services", name) is None:
                yield PlannedChange(
                    "service", name, "create", self._make_operation("POST", "/services", {"name": name})
                )

    def _plan_service_settings(self) -> Iterator[PlannedChange]:
        """Plan the updates of service settings. They come last, because apps create services, and weights name apps."""
        present = dict(list_services(self._state, self._stack))
        served = {
            name
            for spec in self._contents.apps.values()
            for name in (spec.service or spec.name, *spec.aliases, *spec.ports_by_service)
        }
        for name in sorted({*self._contents.services, *present}):
            # A backup omits the services that have only defaults.
            default = Service(name=name, created_at_s=0.0)
            service, before = self._contents.services.get(name, default), present.get(name, default)
            values = ((field, getattr(service, field)) for field in ServiceChange.__struct_fields__)
            body = {field: value for field, value in values if value not in (None, getattr(before, field))}
            removes_check = before.health_check is not None and service.health_check is None
            if removes_check and self._state.feature_level >= REMOVABLE_SERVICE_CHECKS:
                body["health_check"] = ServiceCheck(disable=True)
            if body and (service.own or name in served):
                yield PlannedChange("service", name, "update", self._make_operation("PUT", f"/services/{name}", body))
