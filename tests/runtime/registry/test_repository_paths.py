"""Tests the mapping between image names and repository paths."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.model.cluster_image import tagged
from consensus.model.namespace import NAME_PATTERN
from runtime.registry.repository_paths import (
    parse_repository_path,
    to_engine_name,
    to_repository_path,
    to_user_facing_name,
)

_GRAMMAR = re.compile(r"[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*")
_IMAGES = ("web", "team/web", "ghcr.io/team/web", "localhost:5000/web", "registry.example:443/a/b/c_d")


@pytest.mark.slow
@given(st.from_regex(NAME_PATTERN, fullmatch=True), st.sampled_from(_IMAGES))
def test_each_namespace_and_image_has_a_path_of_its_own(namespace: str, image: str) -> None:
    path = to_repository_path(namespace, f"{image}:1.2")
    assert _GRAMMAR.fullmatch(path), path
    assert parse_repository_path(path) == (namespace, image)


@pytest.mark.parametrize("image", ["web:1", "web", "team/web:1", "localhost:5000/web:1", "ghcr.io/team/web"])
def test_the_original_image_name_is_shown_to_users(image: str) -> None:
    address = "127.0.0.1:4484"
    assert to_user_facing_name(address, to_engine_name(address, "shop", image)) == tagged(image)
    assert to_user_facing_name(address, f"{address}/{to_repository_path('shop', 'web')}@sha256:1") == "web@sha256:1"
    assert to_user_facing_name(address, "nginx:1") == "nginx:1"
