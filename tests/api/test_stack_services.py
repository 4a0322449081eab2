"""Tests the translation of compose services into apps, and the notes about differences."""

from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from api.deploy_engine.model.desired_state import DesiredObjects
from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project


def translate_service(project: Mapping[str, Any] = {}, **service: Any) -> DesiredObjects:
    """The objects of `project` with the service `web`."""
    given = {**project, "services": {"web": {"image": "nginx", **service}}}
    return translate_project(msgspec.convert(given, ComposeProject, strict=False), "shop")


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        ({"command": ["a"]}, (None, None, ["a"])),
        ({"entrypoint": None, "command": ["a"]}, (None, None, ["a"])),
        ({"entrypoint": ["e"], "command": ["a"]}, (["e"], ["a"], None)),
        ({"entrypoint": [], "command": ["a"]}, ([], ["a"], None)),
        ({"entrypoint": []}, ([], None, None)),
    ],
)
def test_an_empty_entrypoint_replaces_that_of_the_image(service: dict[str, Any], expected: Any) -> None:
    """Only null leaves it as it is: `entrypoint` in the Compose Specification."""
    app = translate_service(**service).apps["web"]
    assert (app.entrypoint, app.command, app.args) == expected


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        (
            {"deploy": {"placement": {"max_replicas_per_node": 1}}},
            "deploy.placement.max_replicas_per_node: ignored: replicas are spread over the nodes, but may share one",
        ),
        (
            {"network_mode": "host", "ports": [{"target": 80, "published": "80"}]},
            "ports: not published: with network_mode host, the service listens on its own node's ports",
        ),
        ({"deploy": {"endpoint_mode": "dns"}}, "deploy.endpoint_mode: expected vip or dnsrr, got 'dns'"),
        (
            {"deploy": {"rollback_config": {"order": "start-first"}}},
            "deploy.rollback_config: ignored: a rollback proceeds as an update does",
        ),
        (
            {"networks": {"lan": {"mac_address": "02:42:ac:11:65:43"}}},
            "networks.lan: ignored: the cluster chooses the address: use the name of the service",
        ),
        ({"networks": {"lan": {"priority": 1}}}, "networks.lan.priority: ignored: a container has one interface"),
    ],
)
def test_ignored_keys_of_services_are_reported(service: dict[str, Any], expected: str) -> None:
    assert list(map(str, translate_service(**service).notes)) == [f"services.web.{expected}"]


def test_networks_with_a_driver_of_their_own_are_reported() -> None:
    networks = {
        "lan": {
            "driver": "macvlan",
            "driver_opts": {"parent": "eth0"},
            "ipam": {"config": [{"subnet": "10.0.0.0/24"}]},
        },
        "back": {"driver": "bridge", "ipam": {}},
        "proxy": {"external": True, "name": "proxy"},
    }
    notes = translate_service({"networks": networks}, networks=list(networks)).notes
    assert list(map(str, notes)) == [
        "networks.lan.driver: ignored: containers have addresses of the cluster, not of the nodes' network",
        *(
            f"networks.lan.{key}: ignored: all networks share the addresses and settings of the cluster's overlay"
            for key in ("driver_opts", "ipam")
        ),
    ]


@pytest.mark.parametrize(
    ("declared", "name"),
    [({"DB": {"content": "pw"}}, "db"), ({"DB": {"external": True, "name": "prod_v2"}}, "prod_v2")],
)
def test_secret_files_are_named_as_in_the_compose_file(declared: dict[str, Any], name: str) -> None:
    """Whatever their names in the cluster are: `/run/secrets/DB`, and `/DB` for a config."""
    app = translate_service(
        {"secrets": declared, "configs": declared}, secrets=[{"source": "DB"}], configs=[{"source": "DB"}]
    )
    mounts = (*app.apps["web"].secrets, *app.apps["web"].configs)
    assert [(mount.name, mount.path(kind)) for mount, kind in zip(mounts, ("secret", "config"), strict=True)] == [
        (name, "/run/secrets/DB"),
        (name, "/DB"),
    ]
