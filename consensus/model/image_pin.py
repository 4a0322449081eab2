"""Lists the images used by app specs, job specs and update strategies, and pins them to digests."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.image import ImageFound, lacks_digest, pinned, with_digest
from consensus.model.job import JobSpec
from consensus.model.side_container import SideContainer
from consensus.model.update_strategy import ABTesting, Strategy, Variant
from consensus.model.workload import WorkloadSpec


def digests_by_image(spec: WorkloadSpec) -> dict[str, ImageFound]:
    """Return the digest and architectures of each container image in `spec`, by image name.

    The digest is "" for an image that is not pinned.
    """
    containers: list[WorkloadSpec | SideContainer] = [*spec.side_containers, spec]
    return {one.image: ImageFound(one.image_digest, one.image_architectures) for one in containers}


def replace_digests(spec: AppSpec, found: Mapping[str, ImageFound]) -> AppSpec:
    """Return `spec` with its containers' digests replaced by the digests in `found`.

    Containers with the pull policy ``never`` are left unchanged.
    """

    def renew[C: AppSpec | SideContainer](container: C) -> C:
        new = found.get(container.image)
        if new is None or container.pull_policy == "never":
            return container
        return replace(container, image_digest=new.digest, image_architectures=new.architectures)

    return renew(spec).map_side_containers(renew)


def list_unpinned_strategy_images(strategy: Strategy | None) -> list[str]:
    """Return the names of the strategy's images whose digests are not yet known."""
    return [one.image for one in _list_variants_and_hooks(strategy) if one.image is not None and lacks_digest(one)]


def list_strategy_images(strategy: Strategy | None) -> list[str]:
    """Return the images of the strategy's variants and hooks, pinned to digests where known."""
    return [pinned(one.image, one.image_digest) for one in _list_variants_and_hooks(strategy) if one.image is not None]


def iter_pinned_images(spec: AppSpec | JobSpec) -> Iterator[str]:
    """Yield the image of every container that `spec` may start, pinned to a digest where known."""
    yield spec.pinned_image
    for side in spec.side_containers:
        yield pinned(side.image, side.image_digest)
    if isinstance(spec, AppSpec):
        yield from list_strategy_images(spec.update_strategy)


def _list_variants_and_hooks(strategy: Strategy | None) -> list[Variant | Hook]:
    named: list[Variant | Hook] = list(strategy.variants) if isinstance(strategy, ABTesting) else []
    if strategy is not None and strategy.hooks is not None:
        named += _map_hooks_by_name(strategy.hooks).values()
    return named


def pin_strategy_images(strategy: Strategy, resolved: Mapping[str, ImageFound]) -> Strategy:
    """Return `strategy` with its images' digests and architectures filled in from `resolved`."""
    hooks = strategy.hooks
    if hooks is not None:
        known = {name: with_digest(hook, resolved) for name, hook in _map_hooks_by_name(hooks).items()}
        strategy = replace(strategy, hooks=replace(hooks, **known))
    if isinstance(strategy, ABTesting):
        strategy = replace(strategy, variants=[with_digest(variant, resolved) for variant in strategy.variants])
    return strategy


def _map_hooks_by_name(hooks: Hooks) -> dict[str, Hook]:
    return {name: hook for name in Hooks.__struct_fields__ if (hook := hooks.get_by_name(name)) is not None}
