"""Tests how builds receive secret variables and large options."""

import base64
import json
from typing import Any
from urllib.parse import urlencode

import pytest
from msgspec.structs import replace

from api.app import create_app
from api.formats.compose.loader.built_images import GENERATED_MARKER
from consensus.model.stack_build_settings import SECRETS_ARGUMENT
from runtime.builds.secret_protection import BuildSecretMask
from tests.api.conftest import Client, World
from tests.api.test_owners import send_expecting_success
from tests.api.test_previews import Shop, make_github_event
from tests.api.test_registry import FakeBuilder, _send
from tests.api.test_scopes import scoped

VALUE, REFERENCE = "MARKED-token", "$(HIVEMIND_SECRET_TOKEN)"


@pytest.fixture
async def world() -> Any:
    made: Any = World()
    await made.found()
    made.builder = FakeBuilder()
    made.deps = replace(made.deps, builder=made.builder)
    made.app = create_app(made.deps)
    admin = Client(made, await made.login())
    await send_expecting_success(
        admin, "PATCH", "/stacks/shop/settings", {"variables": {"TOKEN": {"value": VALUE, "secret": True}}}
    )
    return made


async def build(client: Client, *, namespace: str = "shop", image: str = "web", **options: Any) -> tuple[int, str]:
    body = b"tar"
    if secret := options.pop("secret", None):
        options["has_credentials"] = True
        body = json.dumps({"secrets": {"npm": base64.b64encode(secret).decode()}}).encode() + b"\n" + body
    query = urlencode({"namespace": namespace, "image": image, "options": json.dumps(options)})
    status, _, answer = await _send(client, "POST", f"/api/images/build?{query}", body)
    return status, answer.decode()


async def test_a_build_secret_gets_the_value_without_a_warning(world: Any, admin: Client) -> None:
    status, answer = await build(admin, secret=b"\xff" + REFERENCE.encode())
    assert (status, world.builder.request.credentials.secrets) == (200, {"npm": b"\xff" + VALUE.encode()})
    assert VALUE not in answer
    assert "warning" not in answer


async def test_build_arguments_and_names_get_the_value_with_a_warning(world: Any, admin: Client) -> None:
    status, answer = await build(admin, image=f"web:{REFERENCE}", args={"NPM": REFERENCE})
    request = world.builder.request
    assert (status, request.images, request.options.args) == (200, [f"web:{VALUE}"], {"NPM": VALUE})
    assert "build argument NPM: the value of the secret variable TOKEN stays in the image's history" in answer
    assert VALUE not in answer
    assert BuildSecretMask(request.credentials, request.masked).mask_secrets(f"RUN echo {VALUE}") == "RUN echo ***"


async def test_a_refusal_does_not_quote_the_value(admin: Client) -> None:
    status, answer = await build(admin, extra_hosts=[f"host:{REFERENCE}"])
    assert (status, "extra_hosts[0]" in answer, VALUE in answer) == (400, True, False)


@pytest.mark.parametrize("namespace", ["other", "shop-pr-7"])
async def test_secret_values_are_unavailable_to_previews_and_other_namespaces(
    world: Any, admin: Client, namespace: str
) -> None:
    await (await Shop(world, admin).open()).send(make_github_event(7))
    assert world.fsm.state.previews["shop-pr-7"].has_namespace
    assert (await build(admin, secret=REFERENCE.encode()))[0] == 200
    world.builder.request = None
    status, answer = await build(admin, namespace=namespace, secret=REFERENCE.encode())
    assert (status, world.builder.request) == (400, None)
    assert f"{REFERENCE} in build secret npm" in answer


async def test_a_stack_and_its_new_preview_get_the_deployed_runtime(world: Any, admin: Client) -> None:
    source = {"file": f"{GENERATED_MARKER}: Laravel on PHP 8.3, with assets built by Node 22 with npm\nservices: {{}}"}
    await send_expecting_success(
        admin, "PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "web:1"}}}, "source": source}
    )
    await (await Shop(world, admin).open()).send(make_github_event(7))
    shown = [await admin.get(f"/stacks/{name}/variables") for name in ("shop", "shop-pr-7", "other")]
    assert [each["deployed"]["runtimes"] for each in shown] == [{"PHP": "8.3", "Node": "22"}] * 2 + [{}]


async def test_options_may_precede_the_credentials_in_the_body(world: Any, admin: Client) -> None:
    options = {"args": {"LARGE": "x" * 100_000}, "has_credentials": True}
    body = f'{json.dumps(options)}\n{{"secrets": {{"a": "YQ=="}}}}\ntar'.encode()
    status, _, answer = await _send(admin, "POST", "/api/images/build?image=web&options_in_body=true", body)
    assert (status, b"digest" in answer) == (200, True)
    assert world.builder.request.options.args == options["args"]
    assert world.builder.request.credentials.secrets == {"a": b"a"}


async def test_a_user_who_may_not_change_apps_gets_no_value(world: Any) -> None:
    client = await scoped(world, ("create", "apps", "namespace/shop"))
    assert (await build(client, secret=b"own value"))[0] == 200
    status, answer = await build(client, secret=REFERENCE.encode())
    assert (status, "apps:update" in answer) == (403, True)
    deployer = await scoped(world, ("*", "apps", "namespace/shop"), name="deployer")
    assert (await build(deployer, secret=REFERENCE.encode()))[0] == 200


async def test_builds_get_only_the_chosen_secrets_and_previews_their_own(world: Any, admin: Client) -> None:
    async def choose(**secrets: bool) -> int:
        return (await admin.send("PATCH", "/stacks/shop/settings", {"build": {"secrets": secrets}}))[0]

    async def fetch_secrets(stack: str = "shop") -> dict[str, str]:
        return dict((await admin.get(f"/stacks/{stack}/variables"))["build_secrets"])

    async def resolve(stack: str, text: str) -> tuple[str, str]:
        assert (await build(admin, namespace=stack, secret=text.encode(), args={SECRETS_ARGUMENT: "1"}))[0] == 200
        request = world.builder.request
        return request.credentials.secrets["npm"].decode(), request.options.args[SECRETS_ARGUMENT]

    shop = await Shop(world, admin).open()
    await send_expecting_success(
        admin, "PATCH", "/stacks/shop/settings", {"services": {"db": {"database": {"engine": "postgres"}}}}
    )
    url = "postgresql://postgres:$(HIVEMIND_SECRET_PASSWORD_OF_DB)@db:5432/postgres"
    assert (await fetch_secrets(), (await build(admin, secret=url.encode()))[0]) == ({}, 400)
    assert [await choose(NONE=True), await choose(NODE_ENV=True)] == [404, 400]
    assert await choose(TOKEN=True, DATABASE_URL=True) == 200
    assert await fetch_secrets() == {"TOKEN": REFERENCE, "DATABASE_URL": url}
    filled, digest = await resolve("shop", url)
    password = filled.split(":")[2].partition("@")[0]
    assert (
        BuildSecretMask(world.builder.request.credentials, world.builder.request.masked).mask_secrets(password) == "***"
    )
    assert (await resolve("shop", url))[1] == digest != (await resolve("shop", f"{url}?a"))[1]

    await shop.send(make_github_event(7))
    assert await fetch_secrets("shop-pr-7") == {"DATABASE_URL": url}
    assert password not in (await resolve("shop-pr-7", url))[0]

    await send_expecting_success(admin, "PATCH", "/stacks/shop/settings", {"variables": {"TOKEN": None}})
    assert (await admin.get("/stacks/shop/settings"))["build"] == {"secrets": ["DATABASE_URL"]}
