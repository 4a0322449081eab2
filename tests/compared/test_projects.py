"""The projects of the comparison use every key that Hivemind honours, and the manual lists their behaviours."""

from collections.abc import Iterator

import msgspec.inspect as types
import yaml

from api.formats.compose.model import ComposeService
from tests.compared.project import read_projects
from tests.compared.table import PAGE, render_page

NOT_COMPARED = {
    "privileged": "hosts of the lab lack some capabilities, so neither side can start such a container",
    "deploy.placement": "docker compose has one machine",
    "deploy.update_config": "docker compose ignores it",
    "deploy.rollback_config": "docker compose ignores it",
    "deploy.restart_policy.delay": "docker compose ignores it",
    "deploy.restart_policy.window": "docker compose ignores it",
    "deploy.resources.reservations.cpus": "docker compose ignores it",
    "deploy.resources.reservations.pids": "the specification has it only as a limit",
    "deploy.resources.limits.devices": "the specification has it only as a reservation",
    "deploy.resources.limits.generic_resources": "the specification has it only as a reservation",
    "deploy.resources.reservations.generic_resources": "docker compose ignores it",
    "deploy.resources.reservations.devices": "the lab's Docker has no driver for devices",
    "gpus": "the lab's Docker has no driver for devices",
    "volumes.volume.subpath": "the lab's Docker is older than 26",
    "volumes.volume.labels": "containers do not see them",
    "healthcheck.start_interval": "the lab's Docker is older than 25",
    **dict.fromkeys(
        [f"networks.{name}" for name in ("ipv4_address", "ipv6_address", "link_local_ips", "mac_address")],
        "the deploy names it as ignored",
    ),
    **dict.fromkeys(
        [f"networks.{name}" for name in ("interface_name", "driver_opts", "priority", "gw_priority")],
        "the deploy names it as ignored",
    ),
    **dict.fromkeys(
        [
            f"{hook}.{name}"
            for hook in ("post_start", "pre_stop")
            for name in ("user", "privileged", "working_dir", "environment")
        ],
        "it is refused",
    ),
}


def _list_keys(kind: types.Type, prefix: str = "") -> Iterator[str]:
    if isinstance(kind, types.StructType):
        for field in kind.fields:
            # The loader makes the keys that start with x-.
            if prefix + field.name not in NOT_COMPARED and not field.encode_name.startswith("x-"):
                yield prefix + field.name
                yield from _list_keys(field.type, f"{prefix}{field.name}.")
    for name in ("item_type", "value_type"):
        if hasattr(kind, name):
            yield from _list_keys(getattr(kind, name), prefix)
    for each in getattr(kind, "types", ()):
        yield from _list_keys(each, prefix)


def _list_used(value: object, prefix: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield prefix + key
            # The keys of these are names.
            for each in (
                inner.values() if key in ("depends_on", "networks", "ulimits") and type(inner) is dict else [inner]
            ):
                yield from _list_used(each, f"{prefix}{key}.")
    elif isinstance(value, list):
        for item in value:
            yield from _list_used(item, prefix)


def test_the_projects_use_every_key_of_a_service():
    services = [
        each for project in read_projects().values() for each in yaml.safe_load(project.compose)["services"].values()
    ]
    assert not set(_list_keys(types.type_info(ComposeService))) - set(_list_used(services))


def test_no_two_behaviours_have_the_same_name():
    names = [each.what for project in read_projects().values() for step in project.steps for each in step.see]
    assert len(set(names)) == len(names)


def test_the_page_of_the_manual_is_current():
    assert PAGE.read_text() == render_page(), "run `python -m tests.compared.table`"
