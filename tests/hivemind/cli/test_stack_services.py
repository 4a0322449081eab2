"""Tests the selection of Compose services to deploy."""

import pytest

from api.formats.compose.loader.loading import Project
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.service_selection import override_replica_counts, select_services

SERVICES = {
    "web": {"image": "nginx", "depends_on": {"api": {"condition": "service_started"}}},
    "api": {"image": "api", "network_mode": "service:vpn", "deploy": {"labels": {"a": "b"}}},
    "vpn": {"image": "vpn"},
    "db": {"image": "postgres"},
}
PROJECT = Project(name="shop", document={"name": "shop", "services": SERVICES})


def test_selected_services_are_deployed_with_their_dependencies() -> None:
    assert list(select_services(PROJECT, ["web"], with_needed=True).document["services"]) == ["web", "api", "vpn"]
    assert list(select_services(PROJECT, ["web", "db"], with_needed=False).document["services"]) == ["web", "db"]
    with pytest.raises(InvalidInput, match="no service 'ui'; there are: web, api, vpn, db"):
        select_services(PROJECT, ["ui"], with_needed=True)


def test_the_replica_count_can_be_set() -> None:
    services = override_replica_counts(PROJECT, ["api=2", "db=0"]).document["services"]
    assert services["api"]["deploy"] == {"labels": {"a": "b"}, "replicas": 2}
    assert services["db"]["deploy"] == {"replicas": 0}
    assert "deploy" not in SERVICES["db"]
    for wrong in ("api", "api=x", "ui=1"):
        with pytest.raises(InvalidInput):
            override_replica_counts(PROJECT, [wrong])
