"""Tests that every operation rejects invalid request values with the name of the field."""

from typing import Any

import pytest

from consensus.commands import DeployApp, SetSetting
from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck, HttpProbe
from consensus.model.setting import get_setting_definitions

APP = {"name": "web", "image": "nginx"}
BROKEN_SERVERS = ("host.test:5l4", "host.test:65536", "host.test:²", "[::1", "[x]", "a..test", "x" * 64, "1.2.3.256")


async def send_expecting_refusal(admin: Any, world: Any, method: str, path: str, body: Any) -> str:
    state = world.fsm.state
    status, error = await admin.send(method, path, body)
    assert status == 400, error
    assert (world.fsm.state.apps, world.fsm.state.settings) == (state.apps, state.settings)
    return error["message"]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"name": "web\n"}, "name: expected no line break at the end"),
        ({"command": ["a", "b\0"]}, "command[1]: expected text without control characters, got '\\x00' at position 1"),
        ({"labels": {"a": "\x1b[31m"}}, "labels.a: expected text without control characters"),
        ({"env": {"A\x1b": "b"}}, "env: expected text without control characters"),
        ({"sidecars": [{**APP, "name": "side", "working_dir": "/\x7f"}]}, "sidecars[0].working_dir: expected text"),
        ({"env": {"A": "\ud800"}}, "env.A: expected Unicode text, got the lone surrogate '\\ud800'"),
        ({"resources": {"cpu": float("nan")}}, "resources.cpu: expected a finite number, got nan"),
        ({"drain_timeout": float("inf")}, "drain_timeout: expected a finite number"),
        ({"pids_limit": 2**64}, "pids_limit: expected a number from"),
        ({"health_check": {"http": {"port": 80, "headers": {"Host": "müller.test"}}}}, "health_check.http.headers: "),
        (
            {
                "resources": {"memory": "1073741824G"},
                "sidecars": [{**APP, "name": "s", "resources": {"memory": "64M"}}],
            },
            "resources.memory: expected at most 1048576T together with the sidecars",
        ),
    ],
)
async def test_an_app_with_an_invalid_value_is_refused(
    admin: Any, world: Any, fields: dict[str, Any], message: str
) -> None:
    assert message in await send_expecting_refusal(admin, world, "POST", "/deploy", APP | fields)


@pytest.mark.parametrize("dry_run", [False, True])
async def test_batches_stacks_and_manifests_reject_the_same_invalid_values(
    admin: Any, world: Any, dry_run: bool
) -> None:
    operation = {"method": "POST", "path": "/deploy", "body": APP | {"args": ["\0"]}}
    pod = {"containers": [{"name": "web", "image": "nginx", "args": ["\0"]}]}
    manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": pod}
    compose = {"services": {"web": {"image": "nginx", "command": ["\0"]}}}
    for request in (
        ("POST", "/batch", {"operations": [operation], "atomic": True}),
        ("PUT", "/stacks/shop", {"compose": compose, "dry_run": dry_run}),
        ("POST", "/manifests", {"objects": [manifest], "dry_run": dry_run}),
    ):
        assert "args[0]: expected text without control characters" in await send_expecting_refusal(
            admin, world, *request
        )


async def test_an_invalid_name_in_the_path_does_not_enter_the_log(admin: Any, world: Any) -> None:
    assert (await admin.send("POST", "/tenants", {"id": "shop", "name": "Shop"}))[0] == 201
    assert (await send_expecting_refusal(admin, world, "DELETE", "/tenants/shop/namespaces/Shop", None)).startswith(
        "namespace: "
    )


async def test_a_write_to_an_invalid_namespace_name_is_refused(admin: Any, world: Any) -> None:
    for method, path in (
        ("POST", "/images/build?image=a&namespace=Shop"),
        ("DELETE", "/helm/releases/a?namespace=Shop"),
    ):
        assert "'namespace': expected a name" in await send_expecting_refusal(admin, world, method, path, None)


async def test_a_group_with_an_unknown_role_or_member_is_refused_by_field(admin: Any, world: Any) -> None:
    for field in ("roles", "members"):
        message = await send_expecting_refusal(admin, world, "POST", "/groups", {"name": "g", field: ["nobody"]})
        assert message.startswith(f"{field}: there is no ")


@pytest.mark.parametrize(
    "service",
    [
        {"restart": "on-failure:" + "9" * 5000},
        {
            "labels": {
                "traefik.http.routers.a.rule": "Host(`a.test`)",
                "traefik.http.services.a.loadbalancer.server.port": "9" * 5000,
            }
        },
    ],
)
async def test_a_huge_number_causes_no_internal_error(admin: Any, service: dict[str, Any]) -> None:
    status, answer = await admin.send("PUT", "/stacks/a", {"compose": {"services": {"a": {"image": "a", **service}}}})
    assert status in (200, 400), answer


async def test_scripts_colours_and_binary_contents_are_accepted(admin: Any) -> None:
    app = APP | {"command": ["sh", "-c", "a\n\tb\x1b\n"], "env": {"PS1": "\x1b[31m"}, "labels": {"note": "ä\nb\n"}}
    assert (await admin.send("POST", "/deploy", app))[0] == 201
    assert (await admin.send("POST", "/config-files", {"name": "raw", "content": "\0\x01"}))[0] == 201
    assert (await admin.send("POST", "/security/secrets/create", {"name": "raw", "value": "\0\x01"}))[0] == 201


@pytest.mark.parametrize("server", BROKEN_SERVERS)
async def test_urls_need_a_valid_host_and_port(admin: Any, world: Any, server: str) -> None:
    url = f"https://{server}"
    pipeline = {"name": "p", "repository_url": "https://git.test/a"}
    provider = {"name": "p", "provider_type": "hetzner", "region": "x", "secret": "token"}
    schedule = {"name": "s", "volume": "v", "schedule": "@daily"}
    mail = {"to": ["a@b.test"], "from": "a@b.test"}
    for path, body, field in (
        ("/observability/logging/configure", {"endpoint": f"syslog://{server}"}, "logging.endpoint"),
        ("/observability/tracing/configure", {"endpoint": url}, "tracing.endpoint"),
        ("/alert-receivers", {"name": "r", "webhook": {"url": url}}, "webhook.url"),
        ("/alert-receivers", {"name": "r", "alertmanager": {"url": url}}, "alertmanager.url"),
        ("/alert-receivers", {"name": "r", "email": mail | {"server": server}}, "email.server"),
        ("/cicd/pipelines", pipeline | {"repository_url": url}, "repository_url"),
        ("/cicd/pipelines", pipeline | {"webhook_url": url}, "webhook_url"),
        ("/cloud/providers", provider | {"endpoint": url}, "endpoint"),
        (
            "/backup-schedules",
            schedule | {"target": {"type": "s3", "bucket": "bbb", "endpoint": url}},
            "target.endpoint",
        ),
        ("/helm/repositories", {"name": "r", "url": url}, "url"),
    ):
        assert f"{field}: expected" in await send_expecting_refusal(admin, world, "POST", path, body)


@pytest.mark.parametrize("server", ["müller.test", "[::1]:8080", "my_host:80", "logs.test.", "10.0.0.1:65535"])
async def test_unusual_servers_are_accepted(admin: Any, server: str) -> None:
    assert (await admin.send("PUT", "/config/logging.endpoint", {"value": f"syslog://{server}"}))[0] == 200


async def test_no_setting_accepts_an_invalid_url(admin: Any, world: Any) -> None:
    url = "https://host.test:5l4"
    accepted = {
        key
        for key in get_setting_definitions()
        if (await admin.send("PUT", f"/config/{key}", {"value": url}))[0] != 400
    }
    assert accepted == {"tracing.service_name"}, "which is any text"


async def test_invalid_values_stored_by_earlier_versions_can_be_read_corrected_and_deleted(
    admin: Any, world: Any
) -> None:
    check = HealthCheck(http=HttpProbe(port=80, headers={"Host": "müller.test"}))
    for name in ("web", "db\n"):
        await world.propose(DeployApp(spec=AppSpec(name=name, image="nginx", args=["\0"], health_check=check)))
    await world.propose(SetSetting("logging.endpoint", "syslog://host:5l4"))
    assert (await admin.get("/config/logging.endpoint"))["value"] == "syslog://host:5l4"
    assert (await admin.get("/apps/web"))["args"] == ["\0"]
    for request in (
        ("PUT", "/apps/web", APP),
        ("POST", "/scale", {"name": "db\n", "replicas": 0}),
        ("DELETE", "/apps/db%0A"),
        ("POST", "/observability/logging/configure", {"endpoint": "syslog://host:514"}),
    ):
        status, answer = await admin.send(*request)
        assert status < 300, answer
