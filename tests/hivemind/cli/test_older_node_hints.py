"""Tests that the CLI explains a rejection by a node of an older version."""

import pytest

from hivemind.cli import older_node_hints
from hivemind.cli.older_node_hints import explain_older_node
from hivemind.client import ApiError

REJECTIONS = [
    ApiError(400, "invalid_request", "keep_secrets: unknown field; there are: deploy, dry_run"),
    ApiError(400, "invalid_request", "services.web: object contains unknown field `patch`"),
    ApiError(400, "invalid_request", "unknown parameter 'secrets'; there are: none"),
    ApiError(404, "not_found", "there is nothing at this path"),
]


@pytest.fixture(autouse=True)
def own_version(monkeypatch):
    monkeypatch.setattr(older_node_hints, "read_installed_version", lambda: "0.10.0")


def raise_forbidden():
    raise ApiError(403, "forbidden", "cluster:read is required")


@pytest.mark.parametrize("error", REJECTIONS, ids=str)
def test_the_version_hint_appears_only_for_an_older_node(error):
    assert "node n1 runs version 0.9.0" in explain_older_node(error, lambda: ("n1", "0.9.0"))
    for version in ("0.10.0", "0.10.1", "1.0.0"):
        assert explain_older_node(error, lambda version=version: ("n1", version)) is None
    assert explain_older_node(error, raise_forbidden) is None


def test_other_errors_cause_no_version_request():
    assert explain_older_node(ApiError(404, "not_found", "app 'web' does not exist"), pytest.fail) is None
