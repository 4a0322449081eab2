"""Tests creating, replacing and deleting security policies over the API."""

from typing import Any

import pytest

from consensus.log.feature_levels import LEVEL

PATH = "/security/policies"
REFERENCE = {
    "id": "images",
    "name": "Default Security Policy",
    "description": "Default security policy for all containers",
    "max_severity": "Medium",
    "block_on_severity": "High",
    "allowed_registries": ["docker.io", "gcr.io", "quay.io"],
}


@pytest.mark.parametrize("level", [3, LEVEL])
async def test_a_policy_has_the_fields_of_the_api_reference(admin: Any) -> None:
    assert (await admin.send("POST", PATH, REFERENCE))[0] == 201
    assert (await admin.send("POST", PATH, REFERENCE))[0] == 409
    default, shown = (await admin.get(PATH))["policies"]
    assert {key: shown[key] for key in REFERENCE} == REFERENCE
    assert (shown["enforce"], default["id"], default["enforce"]) == (True, "default", False)
    status, error = await admin.send("POST", "/deploy", {"name": "web", "image": "web:dev"})
    assert status == 409
    assert "its registry, local, is not one of docker.io, gcr.io, quay.io" in error["message"]
    assert (await admin.send("PUT", f"{PATH}/images", {"max_severity": "LOW", "unscanned": "allow"}))[0] == 200
    assert (await admin.get(f"{PATH}/images"))["max_severity"] == "Low"
    assert (await admin.send("POST", "/deploy", {"name": "web", "image": "web:dev"}))[0] == 201
    assert (await admin.send("DELETE", f"{PATH}/images"))[0] == 200
    assert (await admin.send("DELETE", f"{PATH}/images"))[0] == 404


async def test_the_built_in_policy_is_replaced_and_restored(admin: Any) -> None:
    shown = await admin.get(f"{PATH}/default")
    assert (await admin.send("PUT", f"{PATH}/default", {**shown, "enforce": True}))[0] == 200
    assert (await admin.get(f"{PATH}/default"))["enforce"] is True
    assert (await admin.send("DELETE", f"{PATH}/default"))[0] == 200
    assert await admin.get(f"{PATH}/default") == shown
    assert (await admin.send("DELETE", f"{PATH}/default"))[0] == 409


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"max_severity": "severe"}, "max_severity: expected one of unknown, low, medium, high, critical"),
        ({"max_severity": "High"}, "block_on_severity: expected none or a severity above max_severity (High)"),
        ({"allowed_registries": ["ghcr.io/team"]}, "allowed_registries[0]: expected the host of a registry"),
        ({"exceptions": [{"id": "CVE-2024-1"}]}, "exceptions[0]"),
        ({"exceptions": [{"id": "CVE-2024-1", "reason": "r", "expires": "soon"}]}, "exceptions[0].expires"),
        ({"id": "Not valid"}, "id"),
    ],
)
async def test_an_invalid_policy_is_refused_with_the_name_of_its_field(
    admin: Any, change: dict[str, Any], message: str
) -> None:
    status, error = await admin.send("POST", PATH, {"id": "bad", **change})
    assert status == 400
    assert message in error["message"]
    assert len((await admin.get(PATH))["policies"]) == 1
