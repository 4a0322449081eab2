"""Carries out what a stack or manifests ask for, as one change."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

import trio
from msgspec.structs import replace

from api.deploy_engine.added_databases import list_missing_databases, provide_databases
from api.deploy_engine.changes import DISMISS, Misplaced, Planned, note_volume_differences, plan_changes, plan_deletions
from api.deploy_engine.ciphertext import note_ciphertext
from api.deploy_engine.clones import adapt_to_clone
from api.deploy_engine.digests import plan_with_digests
from api.deploy_engine.endpoints import adapt_endpoints, adapt_port_modes
from api.deploy_engine.execution import Deployed, DeployedObject, describe_object, execute, rehearse_plan
from api.deploy_engine.fields import PlanFields
from api.deploy_engine.free_ports import assign_free_ports
from api.deploy_engine.notes import Note
from api.deploy_engine.older_mounts import downgrade_mounts
from api.deploy_engine.outdated_jobs import note_outdated_jobs
from api.deploy_engine.previews import adapt_to_preview
from api.deploy_engine.reverts import warn_of_reverts
from api.deploy_engine.second_writers import check_writers
from api.deploy_engine.secret_rows import find_secret
from api.deploy_engine.settings_merge import merge_services_and_routes, merge_values
from api.deploy_engine.settings_store import load_settings, plan_settings, rely_on_settings
from api.deploy_engine.stages import Plan
from api.deploy_engine.submission import UNRECORDED, Submission, must_queue, predict_stops, submit
from api.deploy_engine.substitutions import Variables, conceal
from api.deploy_engine.takeovers import note_takeovers
from api.deploy_engine.unresolved import find_unresolved, refuse_unresolved
from api.deploy_engine.volume_policies import note_policies
from api.deploy_engine.wanted import Owner, Wanted
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, Overtaken, PermissionDenied, translate_refusal
from api.resources.names import get_read_need
from api.specs import data_body, image_pins
from api.specs.anonymous_data import warn_of_loss
from api.specs.engine_warnings import warn_of_domain_ports, warn_of_ignored_settings
from api.specs.port_warnings import warn_of_host_mode
from api.specs.secret_values import has_value
from api.specs.stored_inputs import rely_on
from api.views.guard_warnings import warn_of_placement
from consensus.log.features import (
    ANONYMOUS_VOLUMES,
    DATABASES,
    ENDING_APPS,
    NAMES_PER_NAMESPACE,
    PROJECT_MOUNTS,
    SECRET_REFERENCES,
    STACK_SETTINGS,
    WHOLE_DEPLOYS,
)
from consensus.model.anonymous_volume import downgraded
from consensus.model.app_spec import STACK_LABEL
from consensus.model.secret import SecretUnavailable
from consensus.model.secret_references import VARIABLES_SECRET
from consensus.outcomes import refuse_level
from consensus.queries.namespaces import map_namespaces
from consensus.queries.stack_deploys import find_newest_deploy, find_settings_version
from consensus.queries.unresolved_references import describe
from consensus.rights.access import SEE_ENV, Access, Need
from consensus.store.names import find_or_make_key
from consensus.store.state import State

_CHANGE_POLICIES = Need(Access.OPERATE, "network-policies:update")
"""Network policies belong to no namespace, so a role for a namespace lacks it."""
_READ_FILES = Need(Access.VIEW, "config-files:read")
_TABLES = {"secret": "secrets", "config-file": "config_files"}


async def deploy(
    call: Call,
    namespace: str,
    wanted: Wanted,
    *,
    secret_variables: Variables,
    owner: Owner | None = None,
    prune: bool = False,
    dry_run: bool = False,
    follows_hooks: bool = False,
    submission: Submission = UNRECORDED,
    more: Mapping[str, Operation] = {},
) -> Deployed:
    """Create, update and delete objects of `namespace`: all of them, or none. See `changes` for `owner` and `prune`.

    `more` are further operations of the same change, by their names for messages. `follows_hooks`: whether
    hooks, which a dry run leaves out, may first create what the objects need. `submission`: how a stack is deployed.
    `secret_variables`: those of the namespace's stack, whose values no spec may hold.

    Raises:
        ApiError: something that is wanted cannot be, or a change was refused. Nothing was done.
    """
    whole, image_warnings = await prepare(
        call,
        namespace,
        wanted,
        secret_variables=secret_variables,
        owner=owner,
        prune=prune,
        dry_run=dry_run,
        submission=submission,
    )
    state, wanted, planned = whole.state, whole.wanted, whole.changes
    more = {**_plan_stored_settings(call, namespace, wanted), **more}
    if dry_run:
        # First, because a caller may only want to know whether the user has the permissions.
        await rehearse_plan(call, planned, more, applied=not (follows_hooks or must_queue(whole, submission)))
    of_writers = await trio.to_thread.run_sync(check_writers, state, namespace, planned, wanted.project)
    if dry_run:
        fields = await _prepare_fields(call, state, namespace, wanted, planned)
        objects = await trio.to_thread.run_sync(lambda: [_describe_plan(each, fields) for each in planned])
        done = Deployed(objects, await predict_stops(call, whole, submission) if _is_of_stack(call, owner) else [])
        done.warnings.extend(each.warning for each in planned if each.warning)
    elif _is_of_stack(call, owner) and state.feature_level >= WHOLE_DEPLOYS:
        done = await submit(call, whole, submission, more)
    else:
        done = await execute(call, planned, more)
    specs = [each.spec for each in planned if each.spec is not None]
    # Networks that a file declares have a note; the other services are in the one of their stack.
    ignored = [
        *warn_of_ignored_settings(call, (replace(spec, networks=[]) for spec in specs)),
        *warn_of_placement(call.state, specs),
        *warn_of_domain_ports(call, specs),
        *warn_of_host_mode(call.state, specs),
        *await warn_of_loss(call, state, wanted.apps.values()),
    ]
    of_images = [*image_warnings, *call.image_warnings]
    outdated = note_outdated_jobs(state, namespace, planned, call.identity.reach(get_read_need("jobs")).holds)
    notes = [*note_takeovers(namespace, planned), *wanted.notes, *outdated]
    is_of_stack = _is_of_stack(call, owner)
    reverts = await trio.to_thread.run_sync(warn_of_reverts, state, namespace, planned, wanted) if is_of_stack else []
    return replace(done, warnings=[*reverts, *map(str, notes), *of_writers, *done.warnings, *of_images, *ignored])


def _plan_stored_settings(call: Call, namespace: str, wanted: Wanted) -> dict[str, Operation]:
    """Files change only the record of hidden values, which a user who may not write secrets can leave as it is."""
    needs = (Need(Access.OPERATE, f"secrets:{verb}") for verb in ("create", "update"))
    may_write = all(call.identity.reach(need).holds(namespace) for need in needs)
    if wanted.settings is None or namespace in call.state.previews or (wanted.from_files and not may_write):
        return {}
    return plan_settings(call, namespace, wanted.settings)


def _is_of_stack(call: Call, owner: Owner | None) -> bool:
    return owner is not None and (owner.label == STACK_LABEL or call.identity.run is not None)


async def prepare(
    call: Call,
    namespace: str,
    wanted: Wanted,
    *,
    secret_variables: Variables,
    owner: Owner | None,
    prune: bool = False,
    dry_run: bool = False,
    submission: Submission = UNRECORDED,
) -> tuple[Plan, list[str]]:
    """Return the plan that `deploy` carries out, and the warnings about its images. Raises ApiError."""
    if call.state.feature_level < NAMES_PER_NAMESPACE:
        raise translate_refusal(refuse_level(call.state.feature_level, NAMES_PER_NAMESPACE))
    # The plan tells which apps there are, and whether their variables have the given values.
    call.identity.authorise_in(SEE_ENV, namespace)
    stage = submission.stage
    submission.check(call.state)
    settings_version = find_settings_version(call.state, namespace)
    if wanted.from_files and call.state.feature_level >= STACK_SETTINGS:
        settings = wanted.settings or load_settings(call, namespace)
        rely_on_settings(call, namespace, settings)
        # Hooks, one-off containers and manifests that are applied manually are only a part of a stack.
        is_whole = owner is not None and (prune or (owner.label == STACK_LABEL and submission.is_recorded))
        labels = {owner.label: owner.name} if owner is not None and is_whole else None
        wanted = replace(wanted, settings=settings)
        wanted = await trio.to_thread.run_sync(merge_services_and_routes, namespace, wanted, labels)
    wanted = adapt_to_clone(call.state, namespace, adapt_to_preview(call.state, namespace, wanted))
    if wanted.unnumbered_ports:
        wanted = await trio.to_thread.run_sync(assign_free_ports, call.state, namespace, wanted)
    if refusals := [*wanted.refusals, *await trio.to_thread.run_sync(note_ciphertext, wanted)]:
        raise InvalidRequest("; ".join(map(str, refusals)))

    wanted = await conceal_variables(call, namespace, wanted, secret_variables)
    if wanted.from_files:
        missing = list_missing_databases(call.state, namespace, wanted)
        wanted = await trio.to_thread.run_sync(merge_values, namespace, wanted, missing)
        if wanted.refusals:
            raise InvalidRequest("; ".join(map(str, wanted.refusals)))
    wanted = await trio.to_thread.run_sync(provide_databases, call.state, namespace, wanted)
    if _is_of_stack(call, owner):
        wanted = wanted.label_contents({STACK_LABEL: namespace})
    await trio.to_thread.run_sync(refuse_unresolved, call.state, namespace, wanted)
    if wanted.policies and not call.identity.reach(_CHANGE_POLICIES).holds(None):
        note = Note("NetworkPolicy", f"ignored: you lack the permission {_CHANGE_POLICIES.permission} everywhere")
        wanted = replace(wanted, policies={}, notes=(*wanted.notes, note))

    on_volumes = (
        *note_volume_differences(call.state, namespace, wanted),
        *note_policies(call.state, namespace, wanted, dry_run=dry_run),
    )
    # A dry run with stages is the first step of a deploy.
    suggests = dry_run and submission.mode == "immediate" and call.state.feature_level >= DATABASES
    suggestions = wanted.suggestions if suggests else ()
    wanted = replace(wanted, notes=(*wanted.notes, *on_volumes, *suggestions))
    if not wanted.pins_jobs:
        jobs = {name: image_pins.follow_tag(call.state, spec) for name, spec in wanted.jobs.items()}
        wanted = replace(wanted, jobs=jobs)
    if stage == "last":
        # What the first stage has begun must not begin again.
        wanted = replace(wanted, starts=False, restarts=frozenset(), repeated=frozenset())
    if call.state.feature_level < ANONYMOUS_VOLUMES:
        wanted = replace(wanted, apps={name: downgraded(spec) for name, spec in wanted.apps.items()})
    wanted = adapt_port_modes(call.state, adapt_endpoints(call.state, wanted))
    if call.state.feature_level < PROJECT_MOUNTS:
        wanted = downgrade_mounts(wanted)
    same_secrets = await _find_same_secrets(call, namespace, wanted)
    dismisses = call.state.feature_level >= ENDING_APPS and call.identity.reach(DISMISS).holds(namespace)
    state = call.state
    newest = find_newest_deploy(state, namespace)
    is_outdated = submission.follows not in (None, 0 if newest is None else newest.number)
    if is_outdated or find_settings_version(state, namespace) != settings_version:
        raise Overtaken(f"another deploy of stack {namespace!r} has changed it meanwhile")

    def plan(wanted: Wanted) -> list[Planned]:
        try:
            found = plan_changes(
                state, namespace, wanted, owner=owner, prune=prune, same_secrets=same_secrets, dismisses=dismisses
            )
            return [each for each in found if each.verb != "delete" or (each.kind, each.name) not in wanted.spared]
        except Misplaced as error:
            raise Conflict(str(error)) from None

    pinned = await plan_with_digests(call, namespace, wanted, plan, owner=owner, stage=stage)
    wanted, planned = pinned.wanted, pinned.planned

    def complete(planned: Sequence[Planned]) -> list[Planned]:
        return [each.complete_body(lambda spec: spec) for each in planned]

    planned = await trio.to_thread.run_sync(complete, planned)
    return Plan(state, namespace, wanted, planned, lambda wanted: complete(plan(wanted))), pinned.warnings


async def conceal_variables(call: Call, namespace: str, wanted: Wanted, variables: Variables) -> Wanted:
    """Return `wanted` without the values of secret variables, or with a note on why it keeps them."""
    if not variables:
        return wanted
    found = await trio.to_thread.run_sync(lambda: list(find_unresolved(wanted)))
    if found:
        rely_on(call, find_secret(call.state, namespace, VARIABLES_SECRET), namespace)
    needs = [Need(Access.OPERATE, "secrets:create"), Need(Access.OPERATE, "secrets:update"), get_read_need("secrets")]
    lacked = [need.permission for need in needs if not call.identity.reach(need).holds(namespace)]
    if not lacked and call.state.feature_level >= SECRET_REFERENCES:
        return await trio.to_thread.run_sync(conceal, wanted, variables)
    why = f"without the permission {lacked[0]}" if lacked else "until all nodes are upgraded"
    if found:
        error = PermissionDenied if lacked else Conflict
        raise error(f"{describe(found)}: the files refer to secret variables, which cannot be filled in {why}")
    return replace(wanted, notes=(*wanted.notes, Note("secret variables", f"are stored as plain text {why}")))


async def _find_same_secrets(call: Call, namespace: str, wanted: Wanted) -> set[str]:
    """Return the secrets that have the wanted value already."""
    same = set()
    for name, content in wanted.secrets.items():
        row = call.state.secrets.get(find_or_make_key(map_namespaces(call.state, "secrets"), namespace, name))
        if row is not None and content.content is not None:
            value = await data_body.read(f"secrets.{name}", content.content, content.encoding)
            if has_value(call, row, value):
                same.add(name)
    return same


async def _prepare_fields(
    call: Call, state: State, namespace: str, wanted: Wanted, planned: Sequence[Planned]
) -> PlanFields:
    """Collect the contents that the changes of fields show, and those that they must hide."""
    renewed = {(_TABLES[each.kind], each.name) for each in planned if each.kind in _TABLES and each.verb == "update"}
    files = {
        name: await data_body.read(f"configs.{name}", content.content or "", content.encoding)
        for name, content in wanted.configs.items()
        if ("config_files", name) in renewed
    }
    values: set[bytes] = set()
    for name, content in wanted.secrets.items():
        values.add(await data_body.read(f"secrets.{name}", content.content or "", content.encoding))
        row = state.secrets.get(find_or_make_key(map_namespaces(state, "secrets"), namespace, name))
        if row is None:
            continue
        for version in row.versions:
            # A value that this node cannot open is none that it could recognise in other fields.
            with suppress(SecretUnavailable):
                values.add(call.deps.secret_values.open(state, row.name, version))
    may_read = call.identity.reach(_READ_FILES).holds(namespace)
    texts = {value.decode(errors="replace").strip() for value in values}
    return PlanFields(state, renewed, files if may_read else None, texts)


def _describe_plan(planned: Planned, fields: PlanFields) -> DeployedObject:
    return replace(describe_object(planned), fields=fields.describe(planned))


async def delete(
    call: Call, namespace: str, unwanted: Sequence[Wanted], *, volumes: bool = False, more: Mapping[str, Operation] = {}
) -> list[DeployedObject]:
    """Delete what exists of `unwanted`, all of it or nothing. Volumes stay unless asked."""
    if not call.identity.reach(_CHANGE_POLICIES).holds(None):
        unwanted = [replace(wanted, policies={}) for wanted in unwanted]
    planned = [each for wanted in unwanted for each in plan_deletions(call.state, namespace, wanted, volumes=volumes)]
    planned = list(dict.fromkeys(planned))
    state, workloads = call.state, map_namespaces(call.state, "apps", "jobs")
    refuse_other_users(
        state,
        [
            find_or_make_key(map_namespaces(state, "volumes"), namespace, each.name)
            for each in planned
            if each.kind == "volume"
        ],
        {find_or_make_key(workloads, namespace, each.name) for each in planned if each.kind in ("app", "job")},
    )
    return (await execute(call, planned, more)).objects


def refuse_other_users(state: State, volumes: Iterable[str], deleted: Collection[str]) -> None:
    """Raise Conflict if containers use one of `volumes` whose app or job is not in `deleted`. Both are keys.

    Volumes that are deleted together with their apps are deleted by force, because the containers still end.
    """
    for volume in volumes:
        owners = {task.app for task in state.list_volume_users(volume) if not task.is_ended_attempt} - set(deleted)
        if users := sorted(key for key in owners if key in state.apps or key in state.jobs):
            raise Conflict(f"volume {volume!r} is also used by {', '.join(users[:5])}, which would lose its data")
