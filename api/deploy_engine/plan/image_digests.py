"""Resolves a deploy's image tags to digests. `api.specs.retained_digests` decides when the running digests are kept."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects, Owner
from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.plan.stages import Stage
from api.dispatch.call import Call
from api.specs import image_digest_pinning
from api.specs.identical_images import keep_digests_if_identical
from api.specs.image_digest_pinning import list_tags_to_refresh, list_unresolved_images
from api.specs.parallel_image_lookup import run_concurrently_for_each
from api.specs.retained_digests import RunningImageDigests, changes_only_routes, is_from_catalog
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.image import ImageFound
from consensus.model.image_pin import digests_by_image
from consensus.model.namespace import strip_namespace
from consensus.model.workload import WorkloadSpec
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label

_SHARED = "is a new image, which all services with this tag get, since one of them is new or has changed"
_NOT_FOLLOWED = "was not looked up, because only routes change; deploy again to get its newest image"


class DigestPinnedPlan(Struct, frozen=True):
    """The desired objects with their image digests pinned, and the changes that apply them."""

    wanted: DesiredObjects
    planned: list[PlannedChange]
    warnings: list[str]


async def plan_with_digests(
    call: Call,
    namespace: str,
    wanted: DesiredObjects,
    plan: Callable[[DesiredObjects], list[PlannedChange]],
    *,
    owner: Owner | None,
    stage: Stage | None,
) -> DigestPinnedPlan:
    """Resolve the image tags that the deploy tracks, and return the plan with their digests pinned.

    `plan` is a blocking function that returns the changes for a desired state.
    """
    state, pulls, requested = call.state, wanted.pulls, wanted
    stored = await trio.to_thread.run_sync(list, _list_existing_specs(state, namespace, wanted, owner))
    running = await trio.to_thread.run_sync(RunningImageDigests, state, stored)

    def keeps(spec: WorkloadSpec) -> bool:
        return stage == "last" or requested.pins or (not pulls and is_from_catalog(state, spec))

    def pin_known[W: WorkloadSpec](spec: W) -> W:
        held = image_digest_pinning.resolve_from_cluster_registry(state, [spec], namespace).resolved
        spec = running.pin_to_resolved(spec, _select_built_images(state, namespace, held), retries=True)
        return running.pin_to_resolved(running.pin_to_running(spec) if keeps(spec) else spec, held, retries=pulls)

    # In threads, because hundreds of apps would block the event loop for too long.
    wanted = await trio.to_thread.run_sync(_map_specs, wanted, pin_known)
    planned = await trio.to_thread.run_sync(plan, wanted)
    rerouted = set() if pulls else await trio.to_thread.run_sync(_list_apps_changing_only_routes, state, planned)
    changed = {each.name: each.spec for each in planned if each.spec is not None and each.name not in rerouted}
    followed, warnings = [spec for spec in wanted.workloads if not keeps(spec)], []
    if rerouted and not changed:
        warnings += [f"{tag}: {_NOT_FOLLOWED}" for tag in dict.fromkeys(list_tags_to_refresh(followed))]
        followed = []
    fresh = await image_digest_pinning.re_resolve_image_tags(call, followed, namespace, is_for_all=pulls)
    # Look up all images at once. Otherwise, each operation would wait for its own.
    tags = [
        tag
        for spec in changed.values()
        for tag in list_unresolved_images(spec)
        if tag not in fresh.resolved and not (keeps(spec) and tag in running.find_digests(spec))
    ]
    pins = await image_digest_pinning.resolve_digests(call, tags, namespace)
    # Services that share a tag, as a server and its worker do, must not run different versions.
    moved = running.list_tags_with_new_digest(pins.resolved) if owner is not None and owner.label == STACK_LABEL else []
    for_all, for_changed = fresh.resolved | {tag: pins.resolved[tag] for tag in moved}, fresh.resolved | pins.resolved

    def pin_found[W: WorkloadSpec](spec: W) -> W:
        spec = running.pin_to_resolved(spec, for_changed if spec.name in changed else for_all, retries=pulls)
        # An update without a digest would resolve the tag again.
        return running.pin_to_running(spec) if spec.name in rerouted else spec

    pinned = await trio.to_thread.run_sync(_map_specs, wanted, pin_found)
    pinned = await _keep_digests_of_same_images(call, requested, pinned, stored)
    for tag in moved:
        if any(digests_by_image(spec).get(tag) == pins.resolved[tag] for spec in pinned.workloads):
            warnings.append(f"{tag}: {_SHARED}")
    if pinned != wanted:
        planned = await trio.to_thread.run_sync(plan, pinned)
    return DigestPinnedPlan(pinned, planned, [*warnings, *running.warnings, *fresh.warnings, *pins.warnings])


async def _keep_digests_of_same_images(
    call: Call, requested: DesiredObjects, pinned: DesiredObjects, stored: Sequence[WorkloadSpec]
) -> DesiredObjects:
    apps, jobs = dict(pinned.apps), dict(pinned.jobs)

    def has_pins(before: WorkloadSpec) -> bool:
        old, new = (requested.apps, apps) if isinstance(before, AppSpec) else (requested.jobs, jobs)
        return old.get(strip_namespace(before.name)) != new.get(strip_namespace(before.name))

    async def keep(before: WorkloadSpec) -> None:
        name = strip_namespace(before.name)
        if isinstance(before, AppSpec):
            apps[name] = await keep_digests_if_identical(call, requested.apps[name], apps[name], before)
        else:
            jobs[name] = await keep_digests_if_identical(call, requested.jobs[name], jobs[name], before)

    await run_concurrently_for_each(keep, list(filter(has_pins, stored)))
    return replace(pinned, apps=apps, jobs=jobs)


def _list_existing_specs(
    state: State, namespace: str, wanted: DesiredObjects, owner: Owner | None
) -> Iterator[WorkloadSpec]:
    """Yield the specs of the existing apps and jobs that are in `wanted` or belong to `owner`."""
    for table, names in (("jobs", wanted.jobs), ("apps", wanted.apps)):
        home, rows = make_namespace_lookup(state, table), getattr(state, table)
        named = [rows[key] for name in names if (key := find_row_key(home, namespace, name)) is not None]
        owned = [] if owner is None else list_rows_by_label(state, table, namespace, owner.label, owner.name)
        for row in {each.name: each for each in (*owned, *named)}.values():
            yield find_target_spec(state, row) if isinstance(row, App) else row.spec


def _select_built_images(state: State, namespace: str, held: Mapping[str, ImageFound]) -> dict[str, ImageFound]:
    """Return the images in `held` that were built from the project's files. The deploy must use exactly these."""
    return {
        tag: held[tag] for tag in held if (version := state.find_registry_image(tag, namespace)) and version.made_from
    }


def _list_apps_changing_only_routes(state: State, planned: Sequence[PlannedChange]) -> set[str]:
    return {
        each.name
        for each in planned
        if isinstance(each.before, AppSpec)
        and isinstance(each.spec, AppSpec)
        and changes_only_routes(state, each.before, each.spec)
    }


def _map_specs(wanted: DesiredObjects, change: Callable[[Any], Any]) -> DesiredObjects:
    return replace(
        wanted,
        apps={name: change(spec) for name, spec in wanted.apps.items()},
        jobs={name: change(spec) for name, spec in wanted.jobs.items()},
    )
