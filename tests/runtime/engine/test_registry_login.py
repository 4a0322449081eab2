"""Tests the selection of registry credentials for an image, and the errors for missing or wrong ones."""

import pytest

from runtime.engine.registry_login import (
    RegistryLogin,
    find_longest_registry_prefix,
    format_access_denied,
    normalize_registry_prefix,
)


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("ghcr.io", "ghcr.io"),
        ("https://GHCR.io/", "ghcr.io"),
        ("ghcr.io/Team/", "ghcr.io/Team"),
        ("https://index.docker.io/v1/", "docker.io"),
        ("registry-1.docker.io", "docker.io"),
        ("docker.io/team", "docker.io/team"),
        ("http://127.0.0.1:5000/v2/", "127.0.0.1:5000"),
    ],
)
def test_registry_names_are_normalized(text: str, place: str) -> None:
    assert normalize_registry_prefix(text) == place


@pytest.mark.parametrize(
    ("image", "place"),
    [
        ("nginx", "docker.io"),
        ("team/web:1", "docker.io/team"),
        ("registry-1.docker.io/team/web:1", "docker.io/team"),
        ("ghcr.io/team/web:1", "ghcr.io/team"),
        ("ghcr.io/team2/web@sha256:0", "ghcr.io"),
        ("ghcr.io:443/team/web", None),
        ("quay.io/web", None),
    ],
)
def test_the_longest_matching_registry_prefix_is_used(image: str, place: str | None) -> None:
    assert find_longest_registry_prefix(image, ("docker.io", "docker.io/team", "ghcr.io", "ghcr.io/team")) == place


def test_no_message_contains_the_password() -> None:
    login = RegistryLogin(place="ghcr.io", username="ann", password="s3cret", source="secret 'ghcr'")
    for text in (repr(login), str(login), format_access_denied("ghcr.io/web:1", "shop", login, "unauthorized")):
        assert "s3cret" not in text
        assert "ghcr" in text
    assert "`hivemind registry login ghcr.io -n shop`" in format_access_denied(
        "ghcr.io/web:1", "shop", None, "unauthorized"
    )
