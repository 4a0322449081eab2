"""Tests the estimate of space freed by removing images with shared layers, against a simple model."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.engine.base import ImageLayer
from runtime.images.shared_layers import LayerReferenceCounts

LAYERS = st.lists(st.builds(ImageLayer, st.sampled_from("ab"), st.integers(0, 3)), max_size=4)


@pytest.mark.slow
@given(st.dictionaries(st.sampled_from("12345"), LAYERS, min_size=1), st.randoms())
def test_removal_frees_only_unshared_layers(images: dict[str, list[ImageLayer]], rng: object) -> None:
    def whole(names: list[str]) -> int:
        stacks = {tuple(images[name][: n + 1]) for name in names for n in range(len(images[name]))}
        return sum(stack[-1].size_bytes for stack in stacks)

    left, shared = list(images), LayerReferenceCounts(images)
    rng.shuffle(left)  # type: ignore[attr-defined]
    while left:
        before = whole(left)
        name = left.pop()
        assert shared.remove(name) == before - whole(left)
