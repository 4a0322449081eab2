"""Deploys a stack or a set of manifests as one atomic change: render, plan and commit."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from api.deploy_engine.adapt.mount_downgrade import downgrade_mounts
from api.deploy_engine.adapt.networking_downgrade import downgrade_host_port_mode, downgrade_networking
from api.deploy_engine.check.loss_warnings import warn_of_losses
from api.deploy_engine.check.missing_secrets import refuse_unresolved_secrets
from api.deploy_engine.check.old_copies import check_planned_host_paths, is_never_refused
from api.deploy_engine.check.outdated_jobs import warn_of_outdated_jobs
from api.deploy_engine.check.ownership_warnings import warn_of_ownership_changes
from api.deploy_engine.check.revert_warnings import warn_of_lost_routes, warn_of_manual_changes
from api.deploy_engine.check.second_writers import check_writers
from api.deploy_engine.check.shared_names import check_shared_names
from api.deploy_engine.check.writable_layer_data import warn_of_layer_data
from api.deploy_engine.commit.execution import (
    DeployedObject,
    DeployResult,
    describe_object_change,
    dry_run_plan,
    execute_plan,
)
from api.deploy_engine.commit.submission import (
    UNRECORDED,
    SubmitOptions,
    check_service_replacements,
    must_queue_deploy,
    submit_deploy,
)
from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects, Owner
from api.deploy_engine.model.secret_substitution import Variables
from api.deploy_engine.plan.changes import (
    DISMISS,
    Misplaced,
    PlannedChange,
    describe_volume_differences,
    plan_changes,
    plan_deletions,
)
from api.deploy_engine.plan.field_diff import PlanFieldDiffer
from api.deploy_engine.plan.image_digests import plan_with_digests
from api.deploy_engine.plan.pauses import describe_pauses, select_pauses_for_run
from api.deploy_engine.plan.stages import DeployPlan
from api.deploy_engine.plan.volume_policies import describe_database_replication, describe_policy_effects
from api.deploy_engine.rendering import Provenance, record_digests, render_files_with_settings
from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.store import plan_settings_update
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import Conflict, Overtaken, require_feature_level
from api.resources.name_resolution import get_read_permission
from api.specs import secret_and_config_decoding
from api.specs.anonymous_volume_warnings import warn_of_anonymous_volumes
from api.specs.engine_warnings import warn_of_domain_port_conflicts, warn_of_ignored_settings
from api.specs.local_image_warnings import warn_of_local_images
from api.specs.port_warnings import warn_of_host_mode_ports
from api.specs.secret_comparison import secret_has_value
from api.views.network_restriction_warnings import warn_of_unenforceable_restrictions
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.log.feature_levels import (
    ANONYMOUS_VOLUMES,
    DATABASES,
    ENDING_APPS,
    NAMES_PER_NAMESPACE,
    PROJECT_MOUNTS,
    WHOLE_DEPLOYS,
)
from consensus.model.anonymous_volume import downgrade_anonymous_volumes
from consensus.model.app_spec import STACK_LABEL
from consensus.model.secret import SecretUnavailable
from consensus.queries.deploys.stack_deploys import find_newest_deploy, find_newest_settings_version
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
lazy from api.deploy_engine.plan.content_versions import (
    find_pinned_versions,
    keep_pinned_versions,
    record_content_versions,
)
lazy from api.deploy_engine.plan.spec_equivalence import keep_equivalent_specs

_CHANGE_POLICIES = RequiredPermission(Access.OPERATE, "network-policies:update")
"""The permission to change network policies. They belong to no namespace, so a namespace-scoped role lacks it."""
_READ_FILES = RequiredPermission(Access.VIEW, "config-files:read")
_UNKNOWN = Provenance()
_TABLES = {"secret": "secrets", "config-file": "config_files"}


async def deploy(
    call: Call,
    namespace: str,
    wanted: DesiredObjects,
    *,
    secret_variables: Variables,
    provenance: Provenance = _UNKNOWN,
    owner: Owner | None = None,
    prune: bool = False,
    dry_run: bool = False,
    submission: SubmitOptions = UNRECORDED,
    more: Mapping[str, Operation] = {},
) -> DeployResult:
    """Render a stack's files with its settings, and apply the resulting creates, updates and deletes atomically.

    See `changes` for `owner` and `prune`.

    Args:
        secret_variables: the secret variables of the namespace's stack.
        submission: the options for submitting a stack deploy.
        more: additional API operations to commit in the same change. Each key is the operation's name in error
            messages.

    Raises:
        ApiError: the desired state is invalid, or a change was rejected. Nothing was changed.
    """
    seen = check_deploy_allowed(call, namespace, submission)
    # Hooks and manually applied manifests are only part of a stack.
    is_whole = owner is not None and (prune or (owner.label == STACK_LABEL and submission.is_recorded))
    labels = {owner.label: owner.name} if owner is not None and is_whole else None
    wanted = await render_files_with_settings(
        call, namespace, wanted, secret_variables, provenance, labels=labels, prune=prune
    )
    run_id = "" if call.identity.run is None else call.identity.run.id
    wanted = replace(wanted, paused=select_pauses_for_run(call.state, namespace, run_id, wanted.rendering))
    whole, image_warnings = await prepare_plan(
        call, namespace, wanted, seen, owner=owner, prune=prune, dry_run=dry_run, submission=submission
    )
    more = {**_plan_stack_settings_update(call, namespace, wanted), **more}
    done = await commit_plan(call, whole, image_warnings, more, owner=owner, submission=submission, dry_run=dry_run)
    if not _is_stack_deploy(call, owner) or (previous := provenance.previous) is None:
        return done
    reverts = await trio.to_thread.run_sync(warn_of_manual_changes, whole.state, previous, whole.changes)
    losses = await trio.to_thread.run_sync(lambda: warn_of_losses(whole, previous, dry_run=dry_run))
    return replace(done, warnings=[*losses, *reverts, *done.warnings])


async def commit_plan(
    call: Call,
    whole: DeployPlan,
    image_warnings: Sequence[str],
    more: Mapping[str, Operation],
    *,
    owner: Owner | None,
    submission: SubmitOptions,
    dry_run: bool,
) -> DeployResult:
    """Commit the deploy plan that `prepare_plan` built, or only validate it in a dry run.

    `deploy` documents the arguments. Raises `ApiError`.
    """
    state, planned = whole.state, whole.changes
    if dry_run:
        # First, because a caller may only want to know whether the user has the permissions.
        await dry_run_plan(
            call, planned, more, applied=not (submission.follows_hooks or must_queue_deploy(whole, submission))
        )
    await check_planned_host_paths(call, whole, submission.records)
    of_writers = await trio.to_thread.run_sync(check_writers, state, whole.stack, planned, whole.wanted.project)
    of_names = await _check_shared_names(call, whole, submission)
    of_layers = await warn_of_layer_data(call, whole) if _is_stack_deploy(call, owner) else []
    if dry_run:
        done = await _describe_dry_run(call, whole, owner, submission)
    elif _is_stack_deploy(call, owner) and state.feature_level >= WHOLE_DEPLOYS:
        done = await submit_deploy(call, whole, submission, more)
    else:
        done = await execute_plan(call, planned, more)
    warnings = await _list_plan_warnings(call, whole, owner, [*of_writers, *of_names, *done.warnings, *image_warnings])
    return replace(done, warnings=[*of_layers, *warnings])


async def _check_shared_names(call: Call, whole: DeployPlan, submission: SubmitOptions) -> list[str]:
    may_read = call.identity.get_allowed_namespaces(get_read_permission("apps")).holds
    # An adopted project already runs with its names.
    may_refuse = submission.adoption is None and not is_never_refused(call, whole.stack)
    return await trio.to_thread.run_sync(partial(check_shared_names, whole, may_read, may_refuse=may_refuse))


async def _describe_dry_run(
    call: Call, whole: DeployPlan, owner: Owner | None, submission: SubmitOptions
) -> DeployResult:
    planned = whole.changes
    fields = await _make_field_differ(call, whole.state, whole.stack, whole.wanted, planned)
    objects = await trio.to_thread.run_sync(lambda: [_describe_planned_change(each, fields) for each in planned])
    warnings = await check_service_replacements(call, whole, submission) if _is_stack_deploy(call, owner) else []
    return DeployResult(objects, [*warnings, *(each.warning for each in planned if each.warning)])


async def _list_plan_warnings(call: Call, whole: DeployPlan, owner: Owner | None, earlier: Sequence[str]) -> list[str]:
    """Return the warnings about a plan in the order of their display, including those of `earlier` steps."""
    state, namespace, wanted, planned = whole.state, whole.stack, whole.wanted, whole.changes
    specs = [each.spec for each in planned if each.spec is not None]
    # Networks declared in a file already get a note, and the other services are in their stack's default network.
    ignored = [
        *warn_of_ignored_settings(call, (replace(spec, networks=[]) for spec in specs)),
        *warn_of_unenforceable_restrictions(call.state, specs),
        *warn_of_domain_port_conflicts(call, specs),
        *warn_of_host_mode_ports(call.state, specs),
        *await warn_of_anonymous_volumes(call, state, wanted.apps.values()),
        *await warn_of_local_images(call, wanted.apps.values()),
    ]
    outdated = warn_of_outdated_jobs(
        state, namespace, planned, call.identity.get_allowed_namespaces(get_read_permission("jobs")).holds
    )
    notes = [*warn_of_ownership_changes(namespace, planned), *wanted.notes, *outdated]
    lost = warn_of_lost_routes(state, namespace, planned) if _is_stack_deploy(call, owner) else ()
    reverts = await trio.to_thread.run_sync(list, lost)
    pauses = describe_pauses(whole) if _is_stack_deploy(call, owner) else ()
    return [*reverts, *pauses, *map(str, notes), *earlier, *call.image_warnings, *ignored]


def _plan_stack_settings_update(call: Call, namespace: str, wanted: DesiredObjects) -> dict[str, Operation]:
    """Return the operations that update the stack's stored settings.

    The settings are stored in a secret. The update is skipped if the user may not write secrets. That is safe, because
    a deploy of files changes only the settings' internal bookkeeping.
    """
    needs = (RequiredPermission(Access.OPERATE, f"secrets:{verb}") for verb in ("create", "update"))
    may_write = all(call.identity.get_allowed_namespaces(need).holds(namespace) for need in needs)
    if wanted.settings is None or namespace in call.state.previews or not may_write:
        return {}
    return plan_settings_update(call, namespace, wanted.settings)


def _is_stack_deploy(call: Call, owner: Owner | None) -> bool:
    return owner is not None and (owner.label == STACK_LABEL or call.identity.run is not None)


def check_deploy_allowed(call: Call, namespace: str, submission: SubmitOptions = UNRECORDED) -> State:
    """Raise `ApiError` if the cluster or the user cannot deploy. Return the state that rendering starts from."""
    require_feature_level(call.state.feature_level, NAMES_PER_NAMESPACE)
    # The plan reveals which apps exist, and whether their variables have the given values.
    call.identity.authorise_in_namespace(VIEW_ENV, namespace)
    submission.check(call.state)
    return call.state


async def prepare_plan(
    call: Call,
    namespace: str,
    wanted: DesiredObjects,
    seen: State,
    *,
    owner: Owner | None,
    prune: bool = False,
    dry_run: bool = False,
    submission: SubmitOptions = UNRECORDED,
) -> tuple[DeployPlan, list[str]]:
    """Return the plan that applies the rendered objects, and the warnings about its images. Raises `ApiError`.

    `seen` is the result of `check_deploy_allowed`.
    """
    stage = submission.stage
    if _is_stack_deploy(call, owner):
        wanted = wanted.label_secrets_and_configs({STACK_LABEL: namespace})
    await trio.to_thread.run_sync(refuse_unresolved_secrets, call.state, namespace, wanted)
    if wanted.policies and not call.identity.get_allowed_namespaces(_CHANGE_POLICIES).holds(None):
        note = DeployNote("NetworkPolicy", f"ignored: you lack the permission {_CHANGE_POLICIES.permission} everywhere")
        wanted = replace(wanted, policies={}, notes=(*wanted.notes, note))

    on_volumes = (
        *describe_volume_differences(call.state, namespace, wanted),
        *describe_policy_effects(call.state, namespace, wanted, dry_run=dry_run),
    )
    # A dry run with stages is the first step of a deploy.
    suggests = dry_run and submission.mode == "immediate" and call.state.feature_level >= DATABASES
    suggestions = wanted.suggestions if suggests else ()
    wanted = replace(wanted, notes=(*wanted.notes, *on_volumes, *suggestions))
    if stage == "last":
        # Do not repeat the starts and restarts that the first stage has already triggered.
        wanted = replace(wanted, starts=False, restarts=frozenset(), repeated=frozenset())
    if call.state.feature_level < ANONYMOUS_VOLUMES:
        wanted = replace(wanted, apps={name: downgrade_anonymous_volumes(spec) for name, spec in wanted.apps.items()})
    wanted = downgrade_host_port_mode(call.state, downgrade_networking(call.state, wanted))
    if call.state.feature_level < PROJECT_MOUNTS:
        wanted = downgrade_mounts(wanted)
    same_secrets = await _find_unchanged_secrets(call, namespace, wanted)
    dismisses = call.state.feature_level >= ENDING_APPS and call.identity.get_allowed_namespaces(DISMISS).holds(
        namespace
    )
    state = call.state
    newest = find_newest_deploy(state, namespace)
    is_outdated = submission.follows not in (None, 0 if newest is None else newest.number)
    if is_outdated or find_newest_settings_version(state, namespace) != find_newest_settings_version(seen, namespace):
        raise Overtaken(f"another deploy of stack {namespace!r} has changed it meanwhile")

    def plan(wanted: DesiredObjects) -> list[PlannedChange]:
        try:
            found = plan_changes(
                state, namespace, wanted, owner=owner, prune=prune, same_secrets=same_secrets, dismisses=dismisses
            )
            return [each for each in found if each.verb != "delete" or (each.kind, each.name) not in wanted.spared]
        except Misplaced as error:
            raise Conflict(str(error)) from None

    read = partial(_read_secret, call, state, namespace)
    if held := await trio.to_thread.run_sync(find_pinned_versions, state, namespace, wanted, read):
        wanted = await trio.to_thread.run_sync(keep_pinned_versions, state, namespace, wanted, held)
    pinned = await plan_with_digests(call, namespace, wanted, plan, owner=owner, stage=stage)
    wanted, planned = record_digests(pinned.wanted), pinned.planned
    if (
        kept := await trio.to_thread.run_sync(keep_equivalent_specs, state, namespace, wanted, planned, read)
    ) is not wanted:
        wanted, planned = kept, await trio.to_thread.run_sync(plan, kept)
    wanted = await trio.to_thread.run_sync(record_content_versions, state, namespace, wanted, planned, held)

    def complete(planned: Sequence[PlannedChange]) -> list[PlannedChange]:
        return [each.with_spec_as_body(lambda spec: spec) for each in planned]

    planned = await trio.to_thread.run_sync(complete, planned)
    deployed = {each.name for each in planned if each.kind == "app" and each.spec is not None}
    wanted = replace(wanted, notes=(*wanted.notes, *describe_database_replication(state, namespace, wanted, deployed)))
    return DeployPlan(state, namespace, wanted, planned, lambda wanted: complete(plan(wanted))), pinned.warnings


def _read_secret(call: Call, state: State, namespace: str, name: str, version: int) -> bytes | None:
    row = find_secret(state, namespace, name)
    if row is None or version not in (0, *row.versions):
        return None
    try:
        return call.deps.secret_values.open(state, row.name, version or row.version)
    except SecretUnavailable:
        return None


async def _find_unchanged_secrets(call: Call, namespace: str, wanted: DesiredObjects) -> set[str]:
    """Return the names of the secrets that already have the desired value."""
    same = set()
    for name, content in wanted.secrets.items():
        row = call.state.secrets.get(
            find_or_make_row_key(make_namespace_lookup(call.state, "secrets"), namespace, name)
        )
        if row is not None and content.content is not None:
            value = await secret_and_config_decoding.read(f"secrets.{name}", content.content, content.encoding)
            if secret_has_value(call, row, value):
                same.add(name)
    return same


async def _make_field_differ(
    call: Call, state: State, namespace: str, wanted: DesiredObjects, planned: Sequence[PlannedChange]
) -> PlanFieldDiffer:
    """Build the field differ for a dry run, with the file contents to show and the secret values to redact."""
    renewed = {(_TABLES[each.kind], each.name) for each in planned if each.kind in _TABLES and each.verb == "update"}
    files = {
        name: await secret_and_config_decoding.read(f"configs.{name}", content.content or "", content.encoding)
        for name, content in wanted.configs.items()
        if ("config_files", name) in renewed
    }
    values: set[bytes] = set()
    for name, content in wanted.secrets.items():
        values.add(await secret_and_config_decoding.read(f"secrets.{name}", content.content or "", content.encoding))
        row = state.secrets.get(find_or_make_row_key(make_namespace_lookup(state, "secrets"), namespace, name))
        if row is None:
            continue
        for version in row.versions:
            # A value that this node cannot decrypt cannot be recognized in other fields either.
            with suppress(SecretUnavailable):
                values.add(call.deps.secret_values.open(state, row.name, version))
    may_read = call.identity.get_allowed_namespaces(_READ_FILES).holds(namespace)
    texts = {value.decode(errors="replace").strip() for value in values}
    return PlanFieldDiffer(state, renewed, files if may_read else None, texts)


def _describe_planned_change(planned: PlannedChange, fields: PlanFieldDiffer) -> DeployedObject:
    return replace(describe_object_change(planned), fields=fields.list_changed_fields(planned))


async def delete(
    call: Call,
    namespace: str,
    unwanted: Sequence[DesiredObjects],
    *,
    volumes: bool = False,
    more: Mapping[str, Operation] = {},
) -> list[DeployedObject]:
    """Atomically delete the existing objects in `unwanted`. Volumes are deleted only if `volumes` is set."""
    if not call.identity.get_allowed_namespaces(_CHANGE_POLICIES).holds(None):
        unwanted = [replace(wanted, policies={}) for wanted in unwanted]
    planned = [each for wanted in unwanted for each in plan_deletions(call.state, namespace, wanted, volumes=volumes)]
    planned = list(dict.fromkeys(planned))
    state, workloads = call.state, make_namespace_lookup(call.state, "apps", "jobs")
    refuse_volumes_in_use(
        state,
        [
            find_or_make_row_key(make_namespace_lookup(state, "volumes"), namespace, each.name)
            for each in planned
            if each.kind == "volume"
        ],
        {find_or_make_row_key(workloads, namespace, each.name) for each in planned if each.kind in ("app", "job")},
    )
    return (await execute_plan(call, planned, more)).objects


def refuse_volumes_in_use(state: State, volumes: Iterable[str], deleted: Collection[str]) -> None:
    """Raise `Conflict` if one of `volumes` is used by an app or job that is not in `deleted`. Both hold row keys.

    This check is needed because volumes that are deleted together with their apps are force-deleted while the
    containers are still stopping.
    """
    for volume in volumes:
        owners = {
            task.app for task in state.list_tasks_mounting_volume(volume) if not task.is_finished_job_attempt
        } - set(deleted)
        if users := sorted(key for key in owners if key in state.apps or key in state.jobs):
            raise Conflict(f"volume {volume!r} is also used by {', '.join(users[:5])}, which would lose its data")
