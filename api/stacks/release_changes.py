"""Executes a Helm install, upgrade, rollback, delete or test: pre-hooks, objects, then post-hooks.

Each step is one atomic change to the replicated state, which also records the release's progress. A change without
hooks has a single step, so it is all or nothing. Hooks may take minutes, so the node that received the request
continues in the background without the client. If that node stops, the release counts as failed, and the next upgrade
starts over.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.commit.execution import DeployedObject, DeployResult
from api.deploy_engine.commit.submission import CHART, UNRECORDED, retry_on_stack_change
from api.deploy_engine.deploying import delete, deploy
from api.deploy_engine.model.decrypted import assign_variable_names
from api.deploy_engine.model.desired_state import HOOK, OWNER, DeployNote, DesiredObjects, Owner
from api.deploy_engine.plan.changes import plan_deletions
from api.deploy_engine.rendering import Provenance
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.batch import Operation, run_atomically
from api.dispatch.call import Call
from api.formats.helm.decrypted_values import add_decrypted_value_secrets, translate_step_objects
from api.formats.helm.hooks import Hook, group_hooks_for_creation, is_hook
from api.formats.helm.releases import (
    ReleaseProgress,
    Revision,
    find_release_secret,
    is_change_in_progress,
    load_revision,
    make_node_and_boot_id,
    plan_release_write,
    read_release_progress,
)
from api.formats.helm.resource_policy import (
    inherit_kept_objects,
    is_created_by_release,
    list_objects_to_keep,
    plan_kept_secret_labels,
    select_owned_objects,
)
from api.formats.helm.storage_secrets import plan_secret_deletion
from api.formats.helm.waiting import HookFailed, wait_for_hook, wait_until_apps_ready
from api.formats.kubernetes.configmap_and_secret_keys import Contents, list_existing_contents
from api.formats.kubernetes.manifests import Document, read_metadata, translate_manifests
from api.formats.kubernetes.stored_data_guard import translate_with_escalation_guard
from api.http.errors import (
    ApiError,
    Conflict,
    InvalidRequest,
    PermissionDenied,
    PreconditionFailed,
    Timeout,
    Unavailable,
    UnresolvedReference,
    to_api_error,
)
from api.stacks.source.rendered_specs import load_source_and_rendered_specs
from api.stacks.source.stored_variables import list_secret_variables
from api.views.stack import LABEL
from consensus.encoding.row_digest import digest_row
from consensus.model.namespace import strip_namespace
from consensus.model.request_origin import Guard
from consensus.model.secret import Secret
from consensus.model.sizes_and_durations import duration_s
from consensus.model.stack_rendering import StoredSource
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.backups.restores import find_restore_in_progress
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label

log = structlog.get_logger()
_RETRY_S = 1.0
_DATA_KINDS = ("ConfigMap", "Secret")
_TABLES = {"secret": "secrets", "config-file": "config_files"}
"""Maps the kinds of data in a deploy plan to their state tables."""


class ChangeOptions(Struct, frozen=True, kw_only=True):
    """Options for a change to a release.

    Attributes:
        hooks: whether to run hooks.
        hook_timeout_s: the timeout for each hook.
        wait: whether to wait until the apps are ready before running the post-hooks.
    """

    hooks: bool = True
    hook_timeout_s: float = 300.0
    wait: bool = False


class ReleaseChange:
    """One install, upgrade, rollback, delete or test of a release.

    Attributes:
        number: the number of the revision being installed, or else of the current revision.
        objects: the outcome for each of the release's objects.
        warnings: ways in which the objects behave differently than on Kubernetes.
        error: why the change failed.
        begun: set when the first step is done.
        done: set when the change has ended.
    """

    def __init__(
        self,
        call: Call,
        before: Secret | None,
        namespace: str,
        name: str,
        revision: Revision,
        event: str,
        options: ChangeOptions,
        unwanted: Sequence[Revision] = (),
    ) -> None:
        """Prepare a change to a release.

        `event` is install, upgrade, rollback, delete or test. `unwanted` lists the revisions whose objects are to be
        deleted.
        """
        self.objects: list[DeployedObject] = []
        self.warnings: list[str] = []
        self.error: ApiError | None = None
        self.begun = trio.Event()
        self.done = trio.Event()
        self.namespace = namespace
        self.name = name
        self.revision = revision
        self._call = call
        self._before = before
        self._event = event
        self._options = options
        self._unwanted = unwanted
        self._owner = Owner(OWNER, name, is_stack=call.identity.run is not None and name == namespace)
        self._node = make_node_and_boot_id(call.state, call.deps.cluster.node_id)
        self._installs = event in ("install", "upgrade", "rollback")
        if self._installs and before is not None:
            self.revision = inherit_kept_objects(load_revision(call, before, before.version), revision)
        self.number = 1 if before is None else before.version + self._installs
        first, last = ("test", "") if event == "test" else (f"pre-{event}", f"post-{event}")
        self._hooks_before = list(group_hooks_for_creation(revision.objects, first)) if options.hooks else []
        self._hooks_after = list(group_hooks_for_creation(revision.objects, last)) if options.hooks and last else []
        self._present = ReleaseProgress() if before is None else read_release_progress(before)

    @property
    def has_hooks(self) -> bool:
        """Whether the change has hooks, and so takes several steps and must continue without its client."""
        return bool(self._hooks_before or self._hooks_after)

    def check(self) -> None:
        """Validate the change before its first step. Raises ApiError if it is invalid or another is in progress."""
        if self._before is not None and is_change_in_progress(self._call.state, self._present):
            node = self._present.node.partition("/")[0]
            raise Conflict(f"release {self.name!r}: another change ({self._present.change}) is in progress on {node}")
        # Data that an earlier step creates may be used by later ones.
        data: list[Document] = []
        notes: list[DeployNote] = []
        objects: list[Document] = []
        if self._installs:
            objects += [each for each in self.revision.objects if not is_hook(each)]
        before = [[hook.document for hook in step] for step in self._hooks_before]
        after = [[hook.document for hook in step] for step in self._hooks_after]
        existing = list_existing_contents(self._call.state, self.namespace)
        read = partial(translate_manifests, namespace=self.namespace, existing=existing)
        for documents in (*before, objects, *after):
            notes += translate_step_objects(self.revision, [*data, *documents], read).notes
            data += [each for each in documents if each["kind"] in _DATA_KINDS]
        places = Counter(f"{each['kind']} {getattr(read_metadata(each), 'name', '')}" for each in objects)
        notes += [DeployNote(place, "occurs twice", refused=True) for place, number in places.items() if number > 1]
        refusals = dict.fromkeys(str(note) for note in notes if note.refused)
        if refusals:
            raise InvalidRequest("; ".join([*refusals, *self._error_hints]))
        self.warnings = list(dict.fromkeys(map(str, notes)))
        if (
            restore := find_restore_in_progress(self._call.state, self.namespace)
        ) is not None and not restore.is_swapped:
            self.warnings.append(f"restore {restore.number} of namespace {self.namespace} may replace this change")

    async def dry_run_all_steps(self) -> None:
        """Do a dry run, and set `objects` to the changes that would be made. Raises ApiError."""
        for group in (*self._hooks_before, *self._hooks_after):
            await self._dry_run_hooks(group)
        self.objects = (await self._dry_run_objects()).objects

    async def check_later_step_permissions(self) -> None:
        """Dry-run the later steps, and raise any PermissionDenied or UnresolvedReference now instead of halfway."""
        rehearsals = [partial(self._dry_run_hooks, group) for group in (*self._hooks_before[1:], *self._hooks_after)]
        if self._installs and self._hooks_before:
            rehearsals.append(partial(self._dry_run_objects))
        for rehearse in rehearsals:
            try:
                await rehearse()
            except (PermissionDenied, UnresolvedReference) as error:
                raise type(error)("; ".join([error.message, *self._error_hints])) from None
            except ApiError as error:
                # An earlier step may create what is missing. Otherwise, the step itself reports the error.
                log.debug("a step cannot be rehearsed", release=self.name, error=error.message)

    @property
    def _error_hints(self) -> list[str]:
        return ["hooks can be left out: --no-hooks, or `no_hooks` in the query"] if self._event == "delete" else []

    async def _dry_run_hooks(self, group: Sequence[Hook]) -> DeployResult:
        hooks = self._translate_step_documents([hook.document for hook in group]).add_labels({HOOK: self._event})
        hooks = replace(hooks, repeated=frozenset(hooks.jobs))
        return await self._deploy_objects(
            self._call, hooks, dry_run=True, submission=replace(UNRECORDED, follows_hooks=True)
        )

    async def _dry_run_objects(self) -> DeployResult:
        plan = partial(
            self._deploy_objects, self._call, dry_run=True, more=self._plan_progress_write(self._make_final_progress())
        )
        return await plan(
            self._list_non_hook_objects(),
            prune=True,
            submission=replace(UNRECORDED, follows_hooks=bool(self._hooks_before)),
        )

    async def run(self) -> None:
        """Run all steps. On failure, set `error` instead of raising."""
        try:
            await self._run_all_steps()
        except HookFailed as failure:
            self.error = Conflict(f"{self._event} of release {self.name!r}: {failure}")
            await self._record_failure(str(failure), failure.hook)
        except Exception as error:
            self.error = to_api_error(error)
            if self.begun.is_set():
                await self._record_failure(self.error.message)
        finally:
            self.done.set()
            self.begun.set()

    async def _run_all_steps(self) -> None:
        finished = await self._run_hooks(self._hooks_before)
        if self._event == "test":
            await self._run_final_step(finished)
            return
        await self._apply_or_delete_objects(finished)
        if not self._hooks_after:
            return
        if self._options.wait:
            apps = [
                find_or_make_row_key(make_namespace_lookup(self._call.state, "apps"), self.namespace, name)
                for name in self._list_owned_workloads().apps
            ]
            await wait_until_apps_ready(self._call.deps, apps, self._options.hook_timeout_s)
        try:
            finished = await self._run_hooks(self._hooks_after)
        except HookFailed as failure:
            if self._event == "delete":
                # As in Helm, delete the release but keep the failed job and its log.
                await self._run_final_step([], kept=failure.hook)
            raise
        await self._run_final_step(finished)

    # -- steps

    async def _run_hooks(self, groups: Iterable[Sequence[Hook]]) -> list[Hook]:
        """Create the hooks group by group, waiting for each group's job, and return the hooks that succeeded.

        Raises HookFailed.
        """
        done: list[Hook] = []
        for group in groups:
            wanted = self._translate_step_documents([hook.document for hook in group])
            wanted = replace(wanted.add_labels({HOOK: self._event}), repeated=frozenset(wanted.jobs))
            names = ", ".join(hook.name for hook in group)
            progress = self._make_pending_progress(f"hook {names}")

            async def create(call: Call, wanted: DesiredObjects = wanted, progress: ReleaseProgress = progress) -> None:
                await self._deploy_objects(call, wanted, more=self._plan_progress_write(progress))

            await self._run_step(progress, create)
            for hook in group:
                if hook.runs:
                    try:
                        await wait_for_hook(
                            self._call.deps,
                            self.namespace,
                            hook,
                            self._options.hook_timeout_s,
                            self._find_pipeline_timeout_s(),
                        )
                    except HookFailed:
                        self._succeeded = done
                        raise
            done += group
        return done

    def _find_pipeline_timeout_s(self) -> float:
        """Return the pipeline's timeout if a git deploy (pipeline run) makes this change, or else 0.

        A pipeline has no flag for extending the hook timeout.
        """
        pipeline = None if self._call.identity.run is None else find_stack_pipeline(self._call.state, self.namespace)
        return 0.0 if pipeline is None else duration_s(pipeline.spec.run_config.timeout)

    _succeeded: Sequence[Hook] = ()
    """The hooks that had succeeded when one failed."""
    _is_removed = False
    """Whether the release's apps have already been deleted."""

    async def _apply_or_delete_objects(self, finished: Sequence[Hook]) -> None:
        """Create, update and delete the objects of the release."""
        progress = self._make_pending_progress("its hooks") if self._hooks_after else self._make_final_progress()
        if self._event == "delete":

            async def remove(call: Call) -> None:
                # Hooks after the deletion may need data of the release.
                with_data = not self._hooks_after
                more = self._plan_release_deletion(call.state) if with_data else self._plan_progress_write(progress)
                self.objects = await delete(
                    call, self.namespace, await self._list_objects_to_delete(with_data=with_data), more=more
                )

            await self._run_step(progress, remove)
            self._is_removed = True
            return
        wanted = self._list_non_hook_objects()

        async def install(call: Call) -> None:
            state = call.state
            more = {
                **self._plan_hook_deletion(finished, "hook-succeeded", wanted),
                **self._plan_progress_write(progress),
            }
            deploy_objects = partial(self._deploy_objects, call, wanted, prune=True, more=more, submission=CHART)
            done = await retry_on_stack_change(call, self.namespace, deploy_objects)
            self.objects = done.objects
            self.warnings = list(
                dict.fromkeys([*self.warnings, *done.warnings, *self._warn_about_overwritten_data(state)])
            )

        await self._run_step(progress, install)

    async def _run_final_step(self, finished: Sequence[Hook], kept: Hook | None = None) -> None:
        """Run the final step: delete the hooks that are not to be kept, and record the change as finished.

        `kept` is a failed hook to keep when the release is deleted.
        """
        progress = self._make_final_progress()

        async def end(call: Call) -> None:
            if self._event == "delete":
                unwanted = await self._list_objects_to_delete(with_data=True, kept=kept)
                await delete(call, self.namespace, unwanted, more=self._plan_release_deletion(call.state))
                return
            more = {**self._plan_hook_deletion(finished, "hook-succeeded"), **self._plan_progress_write(progress)}
            await run_atomically(call, list(more.values()), titles=list(more))

        await self._run_step(progress, end)

    async def _record_failure(self, message: str, hook: Hook | None = None) -> None:
        """Record the change as failed. The objects are not rolled back."""
        progress = replace(self._present if not self._installs else self._make_pending_progress(""), change="", node="")
        progress = replace(progress, message=message, status="failed" if self._is_removed else progress.status)

        async def end(call: Call) -> None:
            more = {
                **self._plan_hook_deletion(self._succeeded, "hook-succeeded"),
                **self._plan_hook_deletion([hook] if hook is not None else [], "hook-failed"),
                **self._plan_progress_write(progress),
            }
            await run_atomically(call, list(more.values()), titles=list(more))

        try:
            await self._run_step(progress, end)
        except ApiError as error:
            # Another change came first, or the release is gone.
            log.info("helm_failure_not_stored", release=self.name, namespace=self.namespace, reason=error.message)

    async def _run_step(self, progress: ReleaseProgress, work: Callable[[Call], Awaitable[None]]) -> None:
        """Run one step, `work`, which also stores `progress`.

        Steps after the first are retried while the cluster cannot commit. Raises ApiError.
        """
        goes_on = self.begun.is_set()
        while True:
            try:
                await work(self._make_conflict_checked_call())
            except Exception as error:
                problem = to_api_error(error)
            else:
                self.begun.set()
                return
            # A first step that timed out may have committed. In that case nothing else would finish the change.
            goes_on = goes_on or (self.has_hooks and isinstance(problem, Timeout))
            if not (goes_on and self._is_stored(progress)):
                if isinstance(problem, PreconditionFailed):
                    raise Conflict(f"release {self.name!r} was changed by another request meanwhile")
                if not (goes_on and isinstance(problem, Unavailable | Timeout)):
                    raise problem
                await trio.sleep(_RETRY_S)
            if self._is_stored(progress):
                self.begun.set()
                return

    def _is_stored(self, progress: ReleaseProgress) -> bool:
        secret = self._find_release_secret(self._call.state)
        return self._event == "delete" if secret is None else read_release_progress(secret) == progress

    def _make_conflict_checked_call(self) -> Call:
        """Return the request context for the next step.

        Its commands fail if another change to the release came first.
        """
        secret = self._find_release_secret(self._call.state) if self.begun.is_set() else self._before
        if secret is None:
            if self.begun.is_set():
                raise Conflict(f"release {self.name!r} was deleted meanwhile")
            return self._call
        progress = read_release_progress(secret)
        if self.begun.is_set() and (progress.change, progress.node) != (self._event, self._node):
            raise Conflict(f"release {self.name!r} was changed by another request meanwhile")
        return self._call.copy_with_precondition(
            Guard("secrets", secret.name, digest_row(secret)), is_first=not self.begun.is_set()
        )

    # -- helpers for the steps

    def _find_release_secret(self, state: State) -> Secret | None:
        return find_release_secret(state, self.namespace, self.name)

    def _make_pending_progress(self, at: str) -> ReleaseProgress:
        """Return the progress record for an unfinished change. Its message is what users see if this node stops."""
        node = self._node.partition("/")[0]
        message = f"node {node} stopped during the {self._event}, at {at}"
        if self._installs:
            return ReleaseProgress(
                status="failed",
                change=self._event,
                node=self._node,
                failed=self._earlier_failed_revisions,
                message=message,
            )
        return replace(self._present, change=self._event, node=self._node, message=message)

    def _make_final_progress(self) -> ReleaseProgress:
        if self._installs:
            return ReleaseProgress(failed=self._earlier_failed_revisions)
        return replace(self._present, change="", node="", message="")

    @property
    def _earlier_failed_revisions(self) -> frozenset[int]:
        return frozenset() if self._before is None else self._present.next(self._before.version).failed

    async def _deploy_objects(self, call: Call, wanted: DesiredObjects, **options: Any) -> DeployResult:
        decrypted = assign_variable_names(self.revision.decrypted, self.name)
        variables = [*decrypted.items(), *list_secret_variables(call, self.namespace)]
        if call.identity.run is not None and options.get("prune"):
            source = StoredSource(
                method="helm", variables=load_settings_for_next_deploy(call, self.namespace).interpolation_variables
            )
            options["provenance"] = Provenance(
                source=source, previous=await load_source_and_rendered_specs(call, self.namespace)
            )
        with call.allow_old_copies(only_if=self._event == "rollback"):
            return await deploy(call, self.namespace, wanted, secret_variables=variables, owner=self._owner, **options)

    def _plan_progress_write(self, progress: ReleaseProgress) -> dict[str, Operation]:
        secret = self._find_release_secret(self._call.state)
        is_new = self._installs and not self.begun.is_set()
        stored = plan_release_write(secret, self.namespace, self.name, self.revision, progress, is_new=is_new)
        return {f"release {self.name}": stored}

    def _plan_release_deletion(self, state: State) -> dict[str, Operation]:
        secret = self._find_release_secret(state)
        marks = plan_kept_secret_labels(state, self.namespace, self.name, self._list_kept_objects().secrets)
        return marks if secret is None else {**marks, f"release {self.name}": plan_secret_deletion(secret)}

    def _list_kept_objects(self) -> DesiredObjects:
        """Return the objects that are kept when the release is deleted."""
        return self._translate_documents(list_objects_to_keep(self._unwanted))

    def _translate_step_documents(self, documents: Sequence[Document]) -> DesiredObjects:
        def read(chosen: Sequence[Document]) -> DesiredObjects:
            return translate_with_escalation_guard(
                self._call, self.namespace, partial(self._translate_documents, chosen)
            )

        return translate_step_objects(self.revision, documents, read)

    def _translate_documents(self, documents: Iterable[Document], existing: Contents | None = None) -> DesiredObjects:
        if existing is None:
            existing = list_existing_contents(self._call.state, self.namespace)
        wanted = translate_manifests(documents, self.namespace, existing).set_owner(self._owner)
        # This also applies to a manual rollback, which would otherwise remove the apps from their stack.
        if self.name == self.namespace and find_stack_pipeline(self._call.state, self.name) is not None:
            wanted = wanted.add_labels({LABEL: self.namespace})
        return wanted.label_secrets_and_configs({OWNER: self.name})

    def _list_non_hook_objects(self) -> DesiredObjects:
        """Return the objects that the revision installs, excluding hooks."""
        kept = self._translate_documents(self.revision.kept)
        kinds = {"app": kept.apps, "job": kept.jobs, "network-policy": kept.policies}
        spared = frozenset((kind, name) for kind, names in kinds.items() for name in names)
        return replace(
            self._translate_step_documents([each for each in self.revision.objects if not is_hook(each)]), spared=spared
        )

    def _select_owned_objects(self, wanted: DesiredObjects) -> DesiredObjects:
        """Return the objects of `wanted` that the release created."""
        release = self._find_release_secret(self._call.state)
        return (
            self._translate_documents([])
            if release is None
            else select_owned_objects(self._call.state, release, wanted)
        )

    def _warn_about_overwritten_data(self, before: State) -> Iterator[str]:
        """Warn about each secret or config file that the change updated but that does not belong to this release."""
        release = self._find_release_secret(before)
        for each in self.objects:
            if each.change == "update" and (table := _TABLES.get(each.kind)):
                row = getattr(before, table).get(
                    find_or_make_row_key(make_namespace_lookup(before, table), self.namespace, each.name)
                )
                if row is not None and (release is None or not is_created_by_release(row, release)):
                    yield f"{each.kind} {each.name}: not from this release; its earlier value is version {row.version}"

    def _list_owned_workloads(self) -> DesiredObjects:
        """Return the apps and jobs that have the label of the release."""

        def map_specs(table: str) -> dict[str, Any]:
            rows = list_rows_by_label(self._call.state, table, self.namespace, OWNER, self.name)
            return {strip_namespace(row.name): row.spec for row in rows}

        apps, jobs = map_specs("apps"), map_specs("jobs")
        return DesiredObjects(apps=apps, jobs=jobs, volumes={}, secrets={}, configs={}, unsized=frozenset(), notes=())

    async def _list_objects_to_delete(self, *, with_data: bool, kept: Hook | None = None) -> list[DesiredObjects]:
        """Return the objects to delete with the release.

        Objects that outlive the release are excluded. So are the job and the data of `kept`, a failed hook that is to
        be kept.
        """
        unwanted = [self._list_owned_workloads()]
        for revision in self._unwanted:
            whole = self._translate_documents(revision.objects)
            unwanted.append(add_decrypted_value_secrets(self._select_owned_objects(whole), whole, revision, self.name))
            await trio.lowlevel.checkpoint()
        names = frozenset[str]() if kept is None else frozenset({kept.name.lower()})
        specs = [spec for wanted in unwanted for name, spec in wanted.jobs.items() if name in names]
        used = {
            mount.name
            for spec in specs
            for table in _TABLES.values()
            for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
        }

        staying = self._list_kept_objects()
        for revision in self._unwanted:
            staying = add_decrypted_value_secrets(staying, staying, revision, self.name)

        def left[T](rows: Mapping[str, T], without: Collection[str], *, wanted: bool = True) -> dict[str, T]:
            return {name: row for name, row in rows.items() if wanted and name not in without}

        return [
            replace(
                each,
                apps=left(each.apps, staying.apps),
                jobs=left(each.jobs, {*names, *staying.jobs}),
                secrets=left(each.secrets, {*used, *staying.secrets}, wanted=with_data),
                configs=left(each.configs, {*used, *staying.configs}, wanted=with_data),
            )
            for each in unwanted
        ]

    def _plan_hook_deletion(
        self, hooks: Sequence[Hook], policy: str, wanted: DesiredObjects | None = None
    ) -> dict[str, Operation]:
        """Plan the deletion of the `hooks` that have the delete policy `policy`, keeping data that is still in use.

        `wanted` holds the objects that the same step creates.
        """
        chosen = [hook.document for hook in hooks if policy in hook.policies]
        state = self._call.state
        planned = (
            list(plan_deletions(state, self.namespace, self._select_owned_objects(self._translate_documents(chosen))))
            if chosen
            else []
        )
        own = {
            find_or_make_row_key(make_namespace_lookup(state, "jobs"), self.namespace, each.name)
            for each in planned
            if each.kind == "job"
        }
        specs = [] if wanted is None else [*wanted.apps.values(), *wanted.jobs.values()]

        def is_used(name: str, table: str) -> bool:
            key = find_or_make_row_key(make_namespace_lookup(state, table), self.namespace, name)
            return not own.issuperset(secret_and_config_usage.list_users(state, table, key)) or any(
                mount.name == name
                for spec in specs
                for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
            )

        return {
            f"{each.kind} {each.name}": each.operation
            for each in planned
            if each.operation is not None and not (each.kind in _TABLES and is_used(each.name, _TABLES[each.kind]))
        }
