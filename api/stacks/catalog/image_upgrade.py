"""Find newer images for stacks that were installed from app catalog templates, and upgrade those stacks."""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, replace

from api.deploy_engine.commit.submission import SubmitOptions, retry_on_stack_change
from api.deploy_engine.deploying import check_deploy_allowed, commit_plan, prepare_plan
from api.deploy_engine.model.desired_state import DesiredObjects, Owner
from api.deploy_engine.plan.changes import to_request_spec
from api.deps import Deps, ImageUnresolved
from api.dispatch.call import Call
from api.http.errors import Conflict, NotFound
from api.specs.identical_images import is_same_image
from api.specs.image_digest_pinning import list_unresolved_images, strip_image_digests
from api.specs.parallel_image_lookup import run_concurrently_for_each
from api.specs.retained_digests import RunningImageDigests, is_from_catalog
from api.stacks.catalog.model import NewerImage, TemplateUpgradeAnswer, TemplateUpgradeBody
from api.stacks.source.rendered_specs import load_source_and_rendered_specs
from api.views.stack import apps_by_stack
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.authorization.access import VIEW_ENV
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.image import ImageFound
from consensus.model.image_pin import digests_by_image, replace_digests
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import DeploySource
from consensus.store.state import State

CACHE_S = 6 * 3600.0
"""How long the result of a registry lookup is cached.

An open dashboard lists the stacks twice a minute, and Docker Hub may count each lookup as an image pull.
"""
RETRY_S = 900.0


class _RegistryLookup(Struct, frozen=True):
    """The cached registry responses for a stack, valid while the stack runs the tags and digests in `running`.

    `identical` holds the (app, tag) pairs whose image is unchanged: the registry's digest (in `found`) and the running
    digest refer to the same image.
    """

    running: frozenset[tuple[str, str]]
    found: dict[str, ImageFound]
    identical: frozenset[tuple[str, str]]
    problems: list[str]
    expires_at_s: float


class _RegistryLookupCache:
    """This node's cache of the most recent registry lookup for each stack."""

    def __init__(self, deps: Deps) -> None:
        self._resolve = deps.resolve_image
        self._compare = deps.compare_images
        self._known: dict[str, _RegistryLookup] = {}

    async def look_up(self, call: Call, stack: str, specs: Sequence[AppSpec], *, refresh: bool) -> _RegistryLookup:
        state, now_s = call.state, call.now_s
        running = frozenset(pair for spec in specs for pair in _map_running_digests(spec).items())
        known = self._known.get(stack)
        if not refresh and known is not None and known.running == running and now_s < known.expires_at_s:
            return known
        found, identical, problems = {}, set(), []

        async def resolve(tag: str) -> None:
            try:
                if (image := await self._resolve(tag, stack)) is not None:
                    found[tag] = image
            except ImageUnresolved as error:
                problems.append(f"cannot check {tag} for a newer image: {error}")
            for spec in specs if tag in found else ():
                old = _map_running_digests(spec).get(tag)
                if old and await is_same_image(self._compare, state, spec, tag, old, found[tag].digest):
                    identical.add((spec.name, tag))

        await run_concurrently_for_each(resolve, sorted({tag for tag, _ in running}))
        self._known = {name: each for name, each in self._known.items() if now_s < each.expires_at_s}
        expires_at_s = now_s + (RETRY_S if problems else CACHE_S)
        self._known[stack] = _RegistryLookup(running, found, frozenset(identical), sorted(problems), expires_at_s)
        return self._known[stack]


async def find_newer_images(call: Call, stack: str, *, refresh: bool) -> tuple[list[NewerImage], list[str]]:
    """Return the newer images available for a stack, and warnings about tags that could not be checked."""
    specs = _list_stack_app_specs(call.state, stack)
    lookup = await call.services.get_or_create_singleton(_RegistryLookupCache).look_up(
        call, stack, specs, refresh=refresh
    )
    return _list_newer_images(call.state, specs, lookup), lookup.problems


async def upgrade(call: Call, body: TemplateUpgradeBody) -> TemplateUpgradeAnswer:
    """Upgrade a stack by redeploying its running specs with the newest digests of their image tags.

    This does not read the template, and changes no settings. Raises ApiError.
    """
    call.identity.authorise_in_namespace(VIEW_ENV, body.name)
    return await retry_on_stack_change(call, body.name, lambda: _attempt_upgrade(call, body))


async def _attempt_upgrade(call: Call, body: TemplateUpgradeBody) -> TemplateUpgradeAnswer:
    stack = body.name
    if not (specs := _list_stack_app_specs(call.state, stack)):
        raise NotFound(f"name: there is no stack {stack!r}")
    if not is_from_catalog(call.state, specs[0]):
        raise Conflict(f"name: stack {stack!r} is not from a template; use `hivemind stack deploy --pull always`")
    lookup = await call.services.get_or_create_singleton(_RegistryLookupCache).look_up(call, stack, specs, refresh=True)
    if lookup.problems and any(digest and tag not in lookup.found for tag, digest in lookup.running):
        # Refuse a partial upgrade, because the images of one application often only work in matching versions. Unpinned
        # images are exempt, since they may exist only locally.
        raise Conflict(f"stack {stack!r} was not upgraded: {'; '.join(lookup.problems)}")
    # The stack may have changed during the lookup.
    specs = _list_stack_app_specs(call.state, stack)
    newer = _list_newer_images(call.state, specs, lookup)
    images = [each for each in newer if body.retry or not each.was_rolled_back]
    revision = hashlib.sha256(msgspec.json.encode(images)).hexdigest()[:12]
    if body.revision not in (None, revision):
        raise Conflict(f"revision: the images of stack {stack!r} have changed since the plan")
    warnings = lookup.problems + [
        f"{each.service}: {each.image} at {each.new_digest} was rolled back"
        + ("" if body.retry else f", so it is skipped; `hivemind catalog upgrade {stack} --retry` retries it")
        for each in newer
        if each.was_rolled_back
    ]
    message = "Stack upgrade started" if images and not body.dry_run else "Nothing was changed"
    fields: dict[str, Any] = {"name": stack, "message": message, "images": images, "revision": revision}
    if not images:
        return TemplateUpgradeAnswer(name=stack, message=message, revision=revision, objects=[], warnings=warnings)
    found, services = {each.image: lookup.found[each.image] for each in images}, {each.service for each in images}
    written = (to_request_spec(call.state, spec) for spec in specs)
    apps = {spec.name: replace_digests(spec, found) for spec in written if spec.name in services}
    submission = SubmitOptions(atomic=body.atomic, timeout_s=body.timeout or 0.0, source=DeploySource(kind="upgrade"))
    seen, owner = check_deploy_allowed(call, stack, submission), Owner(STACK_LABEL, stack)
    rendering = await load_source_and_rendered_specs(call, stack)

    def renew(specs: Mapping[str, AppSpec]) -> dict[str, AppSpec]:
        return {name: replace_digests(spec, found) if name in services else spec for name, spec in specs.items()}

    source = replace(rendering.source, apps=renew(rendering.source.apps))
    wanted = DesiredObjects(apps=apps, volumes={}, secrets={}, configs={}, unsized=frozenset(apps), notes=(), pins=True)
    wanted = replace(wanted, rendering=replace(rendering, source=source, apps=renew(rendering.apps)))
    plan, of_images = await prepare_plan(
        call, stack, wanted, seen, owner=owner, dry_run=body.dry_run, submission=submission
    )
    done = await commit_plan(call, plan, of_images, {}, owner=owner, submission=submission, dry_run=body.dry_run)
    fields["warnings"] = [*warnings, *done.warnings]
    return TemplateUpgradeAnswer(**asdict(done) | fields)


def _list_stack_app_specs(state: State, stack: str) -> list[AppSpec]:
    return [find_target_spec(state, app) for app in apps_by_stack(state).get(stack, ())]


def _map_running_digests(spec: AppSpec) -> dict[str, str]:
    """Return the running digest of each image tag in `spec` that a deploy would look up in a registry."""
    return {tag: digests_by_image(spec)[tag].digest for tag in list_unresolved_images(strip_image_digests(spec))}


def _list_newer_images(state: State, specs: Sequence[AppSpec], lookup: _RegistryLookup) -> list[NewerImage]:
    running = RunningImageDigests(state, specs)
    return [
        NewerImage(
            service=strip_namespace(spec.name),
            image=tag,
            digest=digest or None,
            new_digest=found.digest,
            was_rolled_back=running.is_rolled_back(found),
        )
        for spec in sorted(specs, key=lambda spec: spec.name)
        for tag, digest in _map_running_digests(spec).items()
        if (found := lookup.found.get(tag)) is not None and found.digest != digest
        if (spec.name, tag) not in lookup.identical
    ]
