"""Tests the routes for Helm repositories and releases."""

import base64
import hashlib
from typing import Any

import pytest

from api.formats.helm.releases import Revision
from api.formats.helm.resource_policy import list_objects_to_keep
from tests.api.test_scopes import scoped

REPOSITORY = {
    "name": "bitnami",
    "url": "https://charts.bitnami.com/bitnami",
    "username": "user",
    "password": "password",
    "is_oci": False,
}
FIRST_PASSWORD = f"<hidden> sha256 {hashlib.sha256(b'random-1').hexdigest()[:12]}"
RELEASE: dict[str, Any] = {"name": "my-release", "chart": "bitnami/nginx", "values": {"extra": True}}


async def test_the_helm_operations_of_the_api_reference_work(admin: Any) -> None:
    public = {name: REPOSITORY[name] for name in ("name", "url", "is_oci")}
    status, answer = await admin.send("POST", "/helm/repositories", REPOSITORY)
    assert (status, answer) == (201, {**public, "message": "Repository added successfully"})
    assert (await admin.get("/helm/repositories"))["repositories"] == [public]
    status, answer = await admin.send("POST", "/helm/releases", {**RELEASE, "namespace": "default"})
    assert status == 201, answer
    expected = {"name": "my-release", "namespace": "default", "chart": "bitnami/nginx", "version": "9.5.0"}
    assert answer.items() >= {**expected, "message": "Chart installed successfully"}.items()
    (release,) = (await admin.get("/helm/releases"))["releases"]
    assert release.items() >= {**expected, "status": "deployed", "revision": 1}.items()
    assert (await admin.get("/helm/releases?status=failed"))["releases"] == []


async def install_release(client: Any, **more: Any) -> Any:
    await client.send("POST", "/helm/repositories", REPOSITORY)
    status, answer = await client.send("POST", "/helm/releases", {**RELEASE, "namespace": "shop", **more})
    assert status == 201, answer
    return answer


async def test_a_release_is_installed_upgraded_rolled_back_and_deleted(admin: Any, world: Any) -> None:
    answer = await install_release(admin)
    assert {f"{each['kind']} {each['name']}": each["change"] for each in answer["objects"]} == {
        "secret login.password": "create",
        "app my-release": "create",
        "app extra": "create",
        "job once": "create",
        "config-file extra.a": "create",
    }
    path = "/helm/releases/my-release?namespace=shop"
    body = {"chart": "bitnami/nginx", "values": {"image": "nginx:2"}, "version": "10"}
    _, answer = await admin.send("PUT", path, body)
    assert {each["name"]: each["change"] for each in answer["objects"] if each["kind"] in ("app", "job")} == {
        "my-release": "update",
        "extra": "delete",
        "once": "delete",
    }
    release = await admin.get(path)
    assert (release["revision"], release["revisions"], release["version"]) == (2, [1, 2], "10")
    assert release["objects"][1]["stringData"] == {"password": FIRST_PASSWORD}, "an upgrade keeps generated passwords"
    status, answer = await admin.send("POST", "/helm/releases/my-release/rollback?namespace=shop")
    assert (status, answer["revision"], answer["version"]) == (200, 3, "9.5.0")
    assert (await admin.get(path))["values"] == {"extra": True}
    assert len((await admin.get("/apps?namespace=shop"))["apps"]) == 2
    assert (await admin.send("DELETE", path))[0] == 200
    assert (await admin.get("/apps"))["apps"] == (await admin.get("/helm/releases"))["releases"] == []
    assert (await admin.get("/security/secrets?namespace=shop"))["secrets"] == []
    assert (await admin.get("/config-files?namespace=shop"))["config_files"] == []


async def test_reuse_values_merges_new_values_with_the_stored_ones(admin: Any) -> None:
    await install_release(admin)
    body = {"chart": "bitnami/nginx", "values": {"image": "nginx:2"}, "reuse_values": True}
    await admin.send("PUT", "/helm/releases/my-release?namespace=shop", body)
    release = await admin.get("/helm/releases/my-release?namespace=shop")
    assert release["values"] == {"extra": True, "image": "nginx:2"}


async def test_values_stay_unless_others_are_given(admin: Any) -> None:
    await install_release(admin)
    path = "/helm/releases/my-release?namespace=shop"
    for body, values in (({}, {"extra": True}), ({"reset_values": True}, {})):
        await admin.send("PUT", path, {"chart": "bitnami/nginx", **body})
        assert (await admin.get(path))["values"] == values


async def test_a_refused_release_changes_nothing(admin: Any) -> None:
    await install_release(admin)
    place = "chart: expected REPOSITORY/CHART, oci://… or the URL of an archive, got 'nginx'"
    of_other = "app 'extra' of namespace 'shop' does not belong to the release 'extra'"
    for more, status, message in (
        ({}, 409, "release 'my-release' already exists"),
        (
            {"name": "b", "chart": "nginx"},
            400,
            place,
        ),
        ({"name": "b", "chart": "bitnami/none"}, 400, "chart: repository bitnami has no chart 'none'"),
        ({"name": "extra", "values": {}}, 409, of_other),
    ):
        answer = await admin.send("POST", "/helm/releases", {**RELEASE, "namespace": "shop", **more})
        assert (answer[0], answer[1]["message"].partition(";")[0]) == (status, message)
    assert [release["name"] for release in (await admin.get("/helm/releases"))["releases"]] == ["my-release"]


async def test_a_template_is_rendered_as_for_the_next_revision(admin: Any) -> None:
    await install_release(admin)
    status, answer = await admin.send("POST", "/helm/templates", {**RELEASE, "namespace": "shop"})
    assert (status, answer["version"], answer["notes"]) == (200, "9.5.0", "Visit my-release.")
    assert answer["objects"] == (await admin.get("/helm/releases/my-release?namespace=shop"))["objects"]


async def test_only_users_who_may_read_secrets_see_values(admin: Any, world: Any, make_client: Any) -> None:
    await install_release(admin)
    vera = make_client(world, await world.login("vera"))
    assert [release["name"] for release in (await vera.get("/helm/releases"))["releases"]] == ["my-release"]
    assert (await vera.send("GET", "/helm/releases/my-release?namespace=shop"))[0] == 403
    assert (await vera.send("DELETE", "/helm/releases/my-release?namespace=shop"))[0] == 403
    client = await scoped(world, ("*", "*", "namespace/ours"))
    for name in ("my-release", "none"):
        status, error = await client.send("GET", f"/helm/releases/{name}?namespace=shop")
        assert (status, error["message"]) == (404, f"there is no release {name!r} in namespace 'shop'")


async def test_a_chart_is_rendered_only_for_those_who_may_deploy(world: Any, make_client: Any, admin: Any) -> None:
    await install_release(admin)
    before = len(world.charts.asked)
    vera = make_client(world, await world.login("vera"))
    for dry_run in (False, True):
        body = {**RELEASE, "name": "other", "namespace": "shop", "dry_run": dry_run}
        assert (await vera.send("POST", "/helm/releases", body))[0] == 403
    del body["dry_run"]
    assert (await vera.send("POST", "/helm/templates", body))[0] == 403
    assert len(world.charts.asked) == before


async def test_charts_are_found_and_fetched(admin: Any) -> None:
    for name, url in (("good", "https://charts.test"), ("bad", "https://charts.test/down")):
        await admin.send("POST", "/helm/repositories", {"name": name, "url": url})
    chart = {"name": "good/web-chart", "version": "9.5.0", "app_version": "", "description": "A chart"}
    assert await admin.get("/helm/charts?keyword=web") == {
        "charts": [{**chart, "deprecated": False}],
        "warnings": ["repository bad: status 503"],
    }
    status, answer = await admin.send("POST", "/helm/charts/fetch", {"chart": "good/web", "version": "1.2.3"})
    assert (status, base64.b64decode(answer["archive"])) == (200, b"1.2.3")


@pytest.mark.parametrize(
    ("body", "url", "chart"),
    [
        ({"chart": "oci://ghcr.test/org/web/"}, "oci://ghcr.test/org", "web"),
        ({"chart": "https://charts.test/web-1.tgz"}, "https://charts.test/web-1.tgz", ""),
        ({"chart": "web", "repo": "https://charts.test/", "username": "ann"}, "https://charts.test", "web"),
        ({"chart": "bitnami/nginx"}, "https://charts.bitnami.com/bitnami", "nginx"),
        ({"chart": "oci://private.test/team/web"}, "oci://private.test/team", "web"),
    ],
)
async def test_chart_references_resolve_to_their_repository_and_credentials(
    admin: Any, world: Any, body: dict[str, Any], url: str, chart: str
) -> None:
    await admin.send("POST", "/helm/repositories", REPOSITORY)
    private = {**REPOSITORY, "name": "private", "url": "private.test/team", "is_oci": True}
    await admin.send("POST", "/helm/repositories", private)
    assert (await admin.send("POST", "/helm/charts/fetch", body))[0] == 200
    ((repository, asked, _),) = world.charts.asked
    login = body.get("username", "user" if "private" in url or "bitnami" in url else None)
    assert (repository.url, asked, repository.username) == (url, chart, login)


@pytest.mark.parametrize("body", [{"chart": "ftp://a/b"}, {"chart": "https://"}, {"chart": "web", "repo": "x"}])
async def test_malformed_chart_urls_are_refused(admin: Any, body: dict[str, Any]) -> None:
    status, error = await admin.send("POST", "/helm/charts/fetch", body)
    assert (status, "expected https://, http:// or oci:// with a host" in error["message"]) == (400, True)


async def test_objects_with_the_keep_policy_outlive_their_release(admin: Any) -> None:
    """https://helm.sh/docs/howto/charts_tips_and_tricks/#tell-helm-not-to-uninstall-a-resource"""
    values = {"extra": True, "annotations": {"helm.sh/resource-policy": "keep"}}
    await install_release(admin, values=values)
    path = "/helm/releases/my-release?namespace=shop"
    await admin.send("PUT", path, {"chart": "bitnami/nginx", "values": {**values, "image": "nginx:2"}})
    assert (await admin.send("DELETE", path))[0] == 200
    assert [each["name"] for each in (await admin.get("/security/secrets?namespace=shop"))["secrets"]] == [
        "login.password"
    ]
    assert (await admin.get("/config-files?namespace=shop"))["config_files"] == []
    answer = await install_release(admin, values=values)
    changes = {each["name"]: each["change"] for each in answer["objects"]}
    assert changes["login.password"] == "none", "the chart finds the password that it generated before"


def test_an_object_with_a_non_string_kind_does_not_block_deleting_a_release() -> None:
    texts = dict.fromkeys(("chart", "version", "app_version", "notes", "updated_at"), "")
    revision = Revision(number=1, values={}, objects=[{"kind": [None], "metadata": {"name": "a"}}], **texts)
    assert list_objects_to_keep([revision]) == []


async def test_manifests_warn_if_they_take_an_app_or_job_out_of_its_release(admin: Any) -> None:
    await install_release(admin)
    spec = {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": "y"}]}}}
    job = {"kind": "Job", "metadata": {"name": "once"}, "spec": spec}
    spec = {"template": {"spec": {"containers": [{"name": "a", "image": "y"}]}}}
    app = {"kind": "Deployment", "metadata": {"name": "extra"}, "spec": spec}
    status, answer = await admin.send("POST", "/manifests", {"objects": [app, job], "namespace": "shop"})
    assert status == 200, answer
    assert [warning.partition(",")[0] for warning in answer["warnings"]] == [
        "app extra: leaves the release 'my-release'",
        "job once: leaves the release 'my-release'",
    ]
