"""Tests that deleting a stack, manifests or a Helm release does not delete objects that belong to others."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus.model.secret_and_config_versions import KEPT_VERSIONS
from tests.api.fake_charts import FakeCharts
from tests.api.test_routes_helm import install_release
from tests.api.test_routes_stacks import PROJECT, put_stack

RELEASE = "/helm/releases/my-release?namespace=shop"
CLAIM = {"kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": {}}


@pytest.mark.parametrize("group", ["stack", "manifests"])
async def test_a_volume_that_another_app_uses_is_not_deleted(admin: Any, world: Any, group: str) -> None:
    """`force` is only for the containers of the apps that are deleted with it."""
    request = {
        "stack": ("DELETE", "/stacks/shop?volumes=true"),
        "manifests": ("POST", "/manifests/delete", {"objects": [CLAIM], "namespace": "shop", "volumes": True}),
    }[group]
    project = PROJECT if group != "manifests" else {"services": {"web": {"image": "x"}}, "volumes": {"data": {}}}
    assert (await put_stack(admin, project))[0] == 200
    await admin.send("POST", "/volumes/create", {"name": "data", "namespace": "shop"})
    other = {"name": "reports", "namespace": "shop", "image": "x", "volumes": [{"name": "data", "mount_path": "/data"}]}
    assert (await admin.send("POST", "/deploy", other))[0] == 201
    index = world.fsm.index
    status, error = await admin.send(*request)
    assert (status, world.fsm.index) == (409, index)
    assert error["message"].startswith("volume 'shop/data' is also used by shop/reports")
    assert (await admin.send("DELETE", "/apps/reports"))[0] == 200
    assert (await admin.send(*request))[0] == 200
    assert not world.fsm.state.volumes


@pytest.mark.parametrize("source", [{"file": "services: {}"}, None])
async def test_a_volume_that_became_external_outlives_its_stack(admin: Any, world: Any, source: Any) -> None:
    """Without its compose file, the cluster stores nothing about a stack, so the deploy can only warn."""
    await put_stack(admin, PROJECT, source=source)
    _, answer = await put_stack(admin, {**PROJECT, "volumes": {"data": {"external": True}}}, source=source)
    assert any("volume data" in warning for warning in answer["warnings"]) is (source is None)
    assert (await admin.send("DELETE", "/stacks/shop?volumes=true"))[0] == 200
    assert list(world.fsm.state.volumes) == ([] if source is None else ["shop/data"])


async def test_a_release_does_not_delete_a_preexisting_secret(admin: Any, world: Any) -> None:
    """As when `install --atomic` fails. Its earlier value is in an earlier version."""
    secret = {"name": "login.password", "namespace": "shop", "value": "mine"}
    assert (await admin.send("POST", "/security/secrets/create", secret))[0] == 201
    answer = await install_release(admin)
    assert (await admin.send("DELETE", RELEASE))[0] == 200
    assert {key: row.versions for key, row in world.fsm.state.secrets.items() if "shop/" in key} == {
        "shop/login.password": [1, 2]
    }
    assert any(warning.startswith("secret login.password: ") for warning in answer["warnings"])


async def test_a_release_does_not_delete_the_secret_of_another_release(admin: Any, world: Any) -> None:
    await install_release(admin, name="first", values={})
    await install_release(admin, values={})
    assert (await admin.send("DELETE", "/apps/first?namespace=shop"))[0] == 200
    assert (await admin.send("DELETE", RELEASE))[0] == 200
    assert "shop/login.password" in world.fsm.state.secrets


async def test_a_release_of_an_earlier_version_is_deleted_with_its_data(admin: Any, world: Any) -> None:
    """Its secrets and config files lack the label of the release."""
    await install_release(admin)
    for path, table in (("/security/secrets/login.password", "secrets"), ("/config-files/extra.a", "config_files")):
        row = getattr(world.fsm.state, table)[f"shop/{path.rpartition('/')[2]}"]
        labels = {key: value for key, value in row.labels.items() if key != "hivemind.release"}
        assert (await admin.send("PUT", f"{path}?namespace=shop", {"labels": labels}))[0] == 200
    assert (await admin.send("DELETE", RELEASE))[0] == 200
    state = world.fsm.state
    assert not [key for key in (*state.secrets, *state.config_files) if key.startswith("shop/")]


async def test_a_release_does_not_delete_an_unrelated_app_with_a_reused_name(admin: Any, world: Any) -> None:
    await install_release(admin)
    assert (await admin.send("PUT", RELEASE, {"chart": "bitnami/nginx", "values": {"extra": False}}))[0] == 200
    assert (await admin.send("POST", "/deploy", {"name": "extra", "namespace": "shop", "image": "x"}))[0] == 201
    assert (await admin.send("DELETE", RELEASE))[0] == 200
    assert list(world.fsm.state.apps) == ["shop/extra"]


async def test_an_object_with_the_keep_policy_survives_its_removal_from_the_chart(
    admin: Any, world: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also after more upgrades than the release has revisions."""
    render = FakeCharts.render

    async def with_policy(charts: FakeCharts, request: Any) -> Any:
        chart = await render(charts, request)
        kept = {"name": "extra", "annotations": {"helm.sh/resource-policy": "keep"}}
        objects = [
            {**each, "metadata": kept} if each["metadata"]["name"] == "extra" else each for each in chart.objects
        ]
        return replace(chart, objects=objects)

    monkeypatch.setattr(FakeCharts, "render", with_policy)
    await install_release(admin)
    for _ in range(KEPT_VERSIONS + 1):
        assert (await admin.send("PUT", RELEASE, {"chart": "bitnami/nginx", "values": {"extra": False}}))[0] == 200
    assert (await admin.send("DELETE", RELEASE))[0] == 200
    assert (list(world.fsm.state.apps), list(world.fsm.state.jobs)) == (["shop/extra"], [])
