"""Resolves the images of a deploy to digests, once, on the node that receives the request.

The digest is stored with the spec, so that all replicas run the same image, whenever and wherever they start. Images
are resolved when a client names them: in a deploy, in a PUT of a whole spec without `image_digest`, in the `image` of a
deployment, and in its hooks and variants. Scaling, rollbacks and deployments that change other settings keep the stored
digest. Restarts, and file deploys that leave an app unchanged, also keep it unless they ask for
`re_resolve_image_tags`. See `retained_digests` and `identical_images` for the other cases in which the running digest
is kept.

An unreachable registry does not prevent a deploy. An image that the app already uses keeps its digest. Any other image
is deployed by its tag, which each node then resolves itself. The response reports this in `warnings`.
"""

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from api.deps import ImageMissing, ImageUnresolved
from api.specs.parallel_image_lookup import run_concurrently_for_each
from consensus.log.feature_levels import FIELDS_SINCE
from consensus.model.app_spec import AppSpec
from consensus.model.image import ImageFound, lacks_digest, with_digest
from consensus.model.image_pin import digests_by_image, list_unpinned_strategy_images, pin_strategy_images
from consensus.model.job import JobSpec
from consensus.model.side_container import SideContainer
from consensus.model.update_strategy import Strategy
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State
lazy from api.dispatch.call import Call


class ResolvedDigests(Struct, frozen=True):
    """The result of resolving image tags: the digests by image name, and `warnings` about unresolved images."""

    resolved: dict[str, ImageFound]
    warnings: list[str]

    def pin_spec[W: WorkloadSpec](self, spec: W) -> W:
        """Return `spec` with the images of all its containers pinned to their resolved digests."""
        return with_digest(spec, self.resolved).map_side_containers(lambda side: with_digest(side, self.resolved))

    def pin_strategy_images(self, given: Strategy | None, default: Strategy | None = None) -> Strategy | None:
        """Return the update strategy (`given`, or else `default`) with its images pinned to digests.

        If none of its images was resolved, return `given` unchanged.
        """
        wanted = given or default
        if wanted is None or self.resolved.keys().isdisjoint(list_unpinned_strategy_images(wanted)):
            return given
        return pin_strategy_images(wanted, self.resolved)


def strip_image_digests[W: WorkloadSpec](spec: W) -> W:
    """Return `spec` without the digests of images."""
    spec = replace(spec, image_digest="", image_architectures=[])
    return spec.map_side_containers(lambda side: replace(side, image_digest="", image_architectures=[]))


def merge_in_spec_digests(pins: ResolvedDigests, spec: WorkloadSpec) -> ResolvedDigests:
    """Return the resolved digests `pins` plus the digests of `spec`.

    This makes the deploy's hooks use the same images as `spec`.

    A migration hook must run the same version as its app.
    """
    own = {tag: found for tag, found in digests_by_image(spec).items() if found.digest}
    return replace(pins, resolved=pins.resolved | own)


def drop_stale_digests[W: WorkloadSpec](spec: W, before: WorkloadSpec | None) -> W:
    """Return `spec` without digests that belong to a previous image.

    Such a digest is left in the spec when a client edits only `image`.
    """
    if before is None:
        return spec
    sides = {side.name: side for side in before.side_containers}
    return _drop_stale_digest(spec, before).map_side_containers(
        lambda side: _drop_stale_digest(side, sides.get(side.name))
    )


def _drop_stale_digest[C: WorkloadSpec | SideContainer](one: C, before: WorkloadSpec | SideContainer | None) -> C:
    stale = before is not None and one.image != before.image and one.image_digest == before.image_digest
    return replace(one, image_digest="", image_architectures=[]) if one.image_digest and stale else one


def list_unresolved_images(spec: WorkloadSpec, strategy: Strategy | None = None) -> list[str]:
    """Return the images to resolve before `spec` is deployed with `strategy`.

    Images with `pull_policy: never` are skipped, because their name refers to each node's local image, not the
    registry's.
    """
    if not spec.resolve_image:
        return []
    named: list[WorkloadSpec | SideContainer] = [spec, *spec.side_containers]
    images = [one.image for one in named if one.pull_policy != "never" and lacks_digest(one)]
    return images if spec.pull_policy == "never" else [*images, *list_unpinned_strategy_images(strategy)]


def unpin_always_pull_job(state: State, spec: JobSpec) -> JobSpec:
    """Disable digest pinning for a scheduled job with `pull_policy: always`, so that each run resolves its tag.

    Other jobs are returned unchanged. So is every job while a security policy exists, because a policy evaluates an
    image once, by its digest.
    """
    follows = spec.schedule and spec.pull_policy == "always" and not spec.image_digest and not state.image_policies
    return replace(spec, resolve_image=False) if follows else spec


def resolve_from_cluster_registry(state: State, specs: Iterable[WorkloadSpec], namespace: str) -> ResolvedDigests:
    """Return the digests of those images of `specs` that are stored in the cluster's own registry."""
    resolved = {}
    for image in {image for spec in specs for image in list_unresolved_images(spec)} if state.cluster_images else ():
        version = state.find_registry_image(image, namespace)
        if version is not None:
            resolved[image] = ImageFound(version.digest, version.architectures)
    return ResolvedDigests(resolved, [])


async def resolve_digests(
    call: Call, images: Iterable[str], namespace: str, before: WorkloadSpec | None = None
) -> ResolvedDigests:
    """Resolve `images` to digests concurrently, using the registry credentials of `namespace`.

    `before` is the spec being replaced. Its digests are the fallback if a registry fails.
    """
    return _apply_fallback_digests(*await _look_up_digests(call, images, namespace), before)


def list_tags_to_refresh(specs: Iterable[WorkloadSpec], *, is_for_all: bool = False) -> list[str]:
    """Return the tags without a digest that have `pull_policy: always`, or all such tags if `is_for_all`."""
    images: list[str] = []
    for spec in specs:
        named: list[WorkloadSpec | SideContainer] = [spec, *spec.side_containers]
        chosen = {one.image for one in named if is_for_all or one.pull_policy == "always"}
        images += filter(chosen.__contains__, list_unresolved_images(spec)) if chosen else ()
    return images


async def re_resolve_image_tags(
    call: Call, specs: Iterable[WorkloadSpec], namespace: str, *, is_for_all: bool
) -> ResolvedDigests:
    """Resolve the tags with `pull_policy: always` again, so that a new image counts as a change.

    With `is_for_all`, resolve all tags.
    """
    resolved, failures = await _look_up_digests(call, list_tags_to_refresh(specs, is_for_all=is_for_all), namespace)
    return ResolvedDigests(
        resolved, [f"{image} was not checked for a newer image: {why}" for image, why in sorted(failures.items())]
    )


async def _look_up_digests(
    call: Call, images: Iterable[str], namespace: str
) -> tuple[dict[str, ImageFound], dict[str, ImageUnresolved]]:
    resolved: dict[str, ImageFound] = {}
    failures: dict[str, ImageUnresolved] = {}

    async def resolve_one(image: str) -> None:
        try:
            digest = await call.deps.resolve_image(image, namespace)
        except ImageUnresolved as error:
            failures[image] = error
        else:
            if digest is not None:
                resolved[image] = digest

    # Only users with access to the namespace may use its registry credentials. For other users, the cluster rejects the
    # whole request later.
    if call.reach.holds(namespace):
        await run_concurrently_for_each(resolve_one, dict.fromkeys(images))
    if resolved and call.state.feature_level < FIELDS_SINCE[AppSpec, "image_digest"]:
        failures |= dict.fromkeys(resolved, ImageUnresolved("not all nodes are upgraded"))
        resolved = {}
    return resolved, failures


def _apply_fallback_digests(
    resolved: dict[str, ImageFound], failures: dict[str, ImageUnresolved], before: WorkloadSpec | None
) -> ResolvedDigests:
    warnings = []
    containers: list[WorkloadSpec | SideContainer] = [] if before is None else [*before.side_containers, before]
    known = {one.image: one for one in containers if one.image_digest}
    for image, reason in sorted(failures.items()):
        if image in known:
            digest = known[image].image_digest
            resolved = {**resolved, image: ImageFound(digest, known[image].image_architectures)}
            warnings.append(f"image {image} stays at {digest}: {reason}")
        elif isinstance(reason, ImageMissing):
            warnings.append(f"image not found: the registry has no {image}; check its name and tag")
        else:
            warnings.append(f"image {image} is not pinned to a digest, and nodes may run different ones: {reason}")
    return ResolvedDigests(resolved, warnings)
