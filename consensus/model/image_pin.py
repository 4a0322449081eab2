"""The images that specs and their strategies name, and their digests."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TypeVar

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.hook import Hook, Hooks
from consensus.model.image import ImageFound, lacks_digest, pinned, with_digest
from consensus.model.job import JobSpec
from consensus.model.side_container import SideContainer
from consensus.model.strategy import ABTesting, Strategy, Variant
from consensus.model.workload import WorkloadSpec

C = TypeVar("C", bound=AppSpec | SideContainer)


def map_tags(spec: WorkloadSpec) -> dict[str, ImageFound]:
    """The digests of the containers of `spec`, by image name; "" for an image that is not pinned."""
    containers: list[WorkloadSpec | SideContainer] = [*spec.side_containers, spec]
    return {one.image: ImageFound(one.image_digest, one.image_architectures) for one in containers}


def replace_digests(spec: AppSpec, found: Mapping[str, ImageFound]) -> AppSpec:
    """`spec` with the digests in `found`, in place of those that its containers have."""

    def renew(container: C) -> C:
        new = found.get(container.image)
        if new is None or container.pull_policy == "never":
            return container
        return replace(container, image_digest=new.digest, image_architectures=new.architectures)

    return renew(spec).with_sides(renew)


def images_without_digest(strategy: Strategy | None) -> list[str]:
    """The names of the strategy's images whose digests are not known yet."""
    return [one.image for one in _named(strategy) if one.image is not None and lacks_digest(one)]


def named_images(strategy: Strategy | None) -> list[str]:
    """All images of the strategy, with their digests where these are known."""
    return [pinned(one.image, one.image_digest) for one in _named(strategy) if one.image is not None]


def images_of(spec: AppSpec | JobSpec) -> Iterator[str]:
    """The images of all containers that `spec` may start, with their digests where these are known."""
    yield spec.pinned_image
    for side in spec.side_containers:
        yield pinned(side.image, side.image_digest)
    if isinstance(spec, AppSpec):
        yield from named_images(spec.update_strategy)


def _named(strategy: Strategy | None) -> list[Variant | Hook]:
    named: list[Variant | Hook] = list(strategy.variants) if isinstance(strategy, ABTesting) else []
    if strategy is not None and strategy.hooks is not None:
        named += _hooks(strategy.hooks).values()
    return named


def with_digests(strategy: Strategy, resolved: Mapping[str, ImageFound]) -> Strategy:
    """`strategy` with the digests and architectures in `resolved` for its images."""
    hooks = strategy.hooks
    if hooks is not None:
        known = {name: with_digest(hook, resolved) for name, hook in _hooks(hooks).items()}
        strategy = replace(strategy, hooks=replace(hooks, **known))
    if isinstance(strategy, ABTesting):
        strategy = replace(strategy, variants=[with_digest(variant, resolved) for variant in strategy.variants])
    return strategy


def _hooks(hooks: Hooks) -> dict[str, Hook]:
    return {name: hook for name in Hooks.__struct_fields__ if (hook := hooks.named(name)) is not None}
