"""Tests the validation of a spec's secret and config mounts."""

from typing import Any

import pytest

from consensus.model.app_spec import AppSpec
from consensus.model.mounts import DataMount, VolumeMount
from consensus.model.side_container import SideContainer


def _list_validation_errors(**more: Any) -> list[tuple[str, str]]:
    return list(AppSpec(name="web", image="nginx", **more).problems())


@pytest.mark.parametrize(
    ("mounts", "field"),
    [
        ([DataMount(name="a", target="../etc/passwd")], "secrets[0].target"),
        ([DataMount(name="a", target="/etc/")], "secrets[0].target"),
        ([DataMount(name="a"), DataMount(name="b", target="a")], "secrets[1].target"),
        ([DataMount(name="a"), DataMount(name="b", target="/run/secrets/a/b")], "secrets[1].target"),
        ([DataMount(name="a", target="/data")], "secrets[0].target"),
        ([DataMount(name="a", env="A=1")], "secrets[0].env"),
        ([DataMount(name="a", env="HOME")], "secrets[0].env"),
        ([DataMount(name="a", env="A"), DataMount(name="b", env="A")], "secrets[1].env"),
        ([DataMount(name="a", env="A", target="/a")], "secrets[0].target"),
        ([DataMount(name="a", env="A", on_change="write")], "secrets[0].on_change"),
        ([DataMount(name="a", on_change="signal", signal="HANGUP")], "secrets[0].signal"),
        ([DataMount(name="a", pinned=3)], "secrets[0].pinned"),
    ],
)
def test_each_error_names_its_field(mounts: list[DataMount], field: str) -> None:
    found = _list_validation_errors(secrets=mounts, env={"HOME": "/"}, volumes=[VolumeMount("data", "/data")])
    assert [name for name, _ in found] == [field]
    sidecar = SideContainer(
        name="side", image="nginx", secrets=mounts, env={"HOME": "/"}, volumes=[VolumeMount("data", "/data")]
    )
    assert f"sidecars[0].{field}" in [name for name, _ in _list_validation_errors(sidecars=[sidecar])]


def test_usual_mounts_are_accepted() -> None:
    secrets = [DataMount(name="a"), DataMount(name="a", env="A"), DataMount(name="b", target="/etc/tls/key.pem")]
    configs = [DataMount(name="nginx.conf", target="/etc/nginx/nginx.conf", on_change="signal"), DataMount(name="a")]
    assert _list_validation_errors(secrets=secrets, configs=configs) == []
