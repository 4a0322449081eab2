"""Tests the variables for an added database's URL and its parts, and that no app switches databases by accident."""

import json
import shlex

import pytest

from api.formats.compose.loader.loading import load
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.parsing import of_blocks
from tests.sim.cluster.test_added_databases import cluster as cluster
from tests.sim.cluster.test_added_databases import git as git
from tests.sim.cluster.test_added_databases import read_server_password
from tests.sim.cluster.test_added_databases import shop as shop
from tests.sim.cluster.test_stack_settings import BOX

pytestmark = pytest.mark.slow
NAMED = {"BROKER": "${REDIS_URL}/1", "CACHE": "${REDIS_URL:-memory}", "AUTH": "${HIVEMIND_DB_REDIS_PASSWORD}"}


def make_url(shop):
    return f"redis://default:{read_server_password(shop.name, 'redis')}@redis:6379"


@pytest.mark.parametrize("pushes", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_database_variables_in_files_and_settings_are_updated_with_the_password(shop, git, pushes):
    def deploy(version):
        shop.write(version, environment=NAMED, env_file=[{"path": ".env", "required": False}], networks=["default"])
        shop.push(git) if pushes else shop.run("stack", "deploy", shop.name, "-f", shop.file)

    def expect_values():
        url = make_url(shop)
        password = read_server_password(shop.name, "redis")
        assert shop.read(*NAMED, "QUEUE") == [f"{url}/1", "memory", password, f"{url}/2$"]
        # Only `migrate` is a client.
        assert shop.read("REDIS_URL", "HIVEMIND_DB_REDIS_URL") == [None, None]
        assert password not in json.dumps([shop.app(), shop.request("GET", f"/stacks/{shop.name}/settings")])

    deploy(1)
    shop.database("add", "redis", "--service", "migrate")
    shop.env("set", "--expand", "QUEUE=${REDIS_URL}/2$$")
    expect_values()
    assert "redis" in [each["app"] for each in shop.app()["depends_on"]]
    shop.database("password", "redis")
    expect_values()
    revision = shop.app()["revision"]
    deploy(2)
    expect_values()
    assert shop.app()["revision"] == revision
    assert shop.request("GET", f"/stacks/{shop.name}")["unapplied"] == []

    assert "QUEUE: it names REDIS_URL" in shop.database("rm", "redis", fails=True)
    shop.env("unset", "QUEUE")
    shop.database("rm", "redis")
    assert shop.read(*NAMED, "HIVEMIND_SECRET_PASSWORD_OF_REDIS") == ["/1", "memory", "", None]


def test_a_database_url_is_overridden_only_with_an_explicit_flag(shop):
    shop.deploy(1, env_file=[{"path": ".env", "required": False}])
    shop.database("add", "redis", "--variable", "CACHE", "--service", "web")
    url = make_url(shop)
    said = shop.env("set", "CACHE=redis://localhost")
    assert "CACHE stays the URL of database redis in migrate, web" in said
    assert "in the files" not in said
    assert shop.read("CACHE") == [url]
    shop.env("set", "--expand", "--override-database", "CACHE=${CACHE}?timeout=1")
    assert shop.read("CACHE") == shop.read("CACHE", service="migrate") == [f"{url}?timeout=1"]
    shop.env("set", "--secret", "CACHE=redis://:word@elsewhere")
    assert shop.read("CACHE") == shop.read("CACHE", service="migrate") == ["redis://:word@elsewhere"]
    assert "word@" not in json.dumps(shop.app("migrate"))
    shop.env("unset", "CACHE")
    assert shop.read("CACHE") == [url]


@pytest.mark.parametrize("override", [("--expand", "CACHE=${CACHE}?timeout=1"), ("CACHE=redis://:old@hosted:6379",)])
def test_an_import_does_not_move_the_clients_of_an_overridden_url(shop, override):
    shop.deploy(1)
    shop.database("add", "redis", "--variable", "CACHE", "--service", "web")
    shop.env("set", "--override-database", *override)
    (url,) = shop.read("CACHE")
    (database,) = shop.request("GET", f"/stacks/{shop.name}/settings")["databases"]
    assert database["services"] == (["migrate", "web"] if "--expand" in override else [])
    for file in ("CACHE=redis://staging\nA=1", "CACHE=redis://localhost:6379", "CACHE=sqlite:///./dev.db", "CACHE="):
        assert "Leave it out" in shop.env("import", "-", stdin=file, fails=True)
    assert shop.read("CACHE") == [url]

    with_other_options = f"{url.partition('?')[0]}?timeout=2"
    shop.env("import", "-", stdin=f"CACHE={with_other_options}\nA=1")
    assert shop.read("CACHE") == [with_other_options]
    shop.env("set", "--override-database", "CACHE=redis://localhost")
    assert shop.read("CACHE") == ["redis://localhost"]


@pytest.mark.soak
def test_imported_and_service_variables_expand_and_are_exported(shop):
    shop.deploy(1, environment=NAMED | {"ALIAS": "${ALIAS:-}"})
    shop.database("add", "redis")
    shop.env("import", "--secret", "-", stdin="ALIAS=${REDIS_URL}/3\nTOKEN=long-token\n")
    shop.env("set", "--service", "web", "--expand", "DSN=$HIVEMIND_DB_REDIS_HOST $HIVEMIND_DB_REDIS_PASSWORD $TOKEN")
    assert shop.read("ALIAS") == [f"{make_url(shop)}/3"]
    override = ("set", "--expand", "--override-database", "REDIS_URL=${REDIS_URL}/0")
    assert "ALIAS: it names REDIS_URL" in shop.env(*override, fails=True)
    shop.env("set", "--expand", "ALIAS=${HIVEMIND_DB_REDIS_URL}/3")
    shop.env(*override)
    url, password = make_url(shop), read_server_password(shop.name, "redis")
    assert shop.read("ALIAS", "DSN") == [f"{url}/3", f"redis {password} long-token"]

    shop.run("stack", "export", shop.name, "--directory", shop.folder / "out")
    given = {"PASSWORD_OF_REDIS": password, "TOKEN": "long-token"}
    services = load([shop.folder / "out/compose.yaml"], environment=given).document["services"]
    for service, names in (("web", (*NAMED, "ALIAS", "DSN", "REDIS_URL")), ("migrate", ("REDIS_URL",))):
        assert [services[service]["environment"][name] for name in names] == shop.read(*names, service=service)


def test_invalid_values_are_rejected_with_the_field_name(shop):
    shop.database("add", "redis")
    path = f"/stacks/{shop.name}/settings"
    before = shop.request("GET", path)
    for variable, text in (
        ({"value": "${DATABASE_URL}", "expand": True}, "HIVEMIND_DB_REDIS_HOST"),
        ({"value": "${REDIS_URL:-x}", "expand": True}, "variables.A: expected at most 20 of ${NAME}"),
        ({"value": "$REDIS_URL" * 21, "expand": True}, "variables.A: expected at most 20 of ${NAME}"),
        ({"value": "$REDIS_URL", "expand": True, "secret": True}, "A is secret, and cannot be expanded"),
        ({"value": "x", "override_database": True}, "expected a database's variable (REDIS_URL)"),
    ):
        assert text in shop.request("PATCH", path, {"variables": {"A": variable}}, 400)
    web = BOX | {"command": ["serve", "web"], "configs": ["c"]}
    project = {"services": {"web": web}, "configs": {"c": {"content": "${HIVEMIND_DB_REDIS_URL}"}}}
    shop.file.write_text(json.dumps(project))
    said = shop.run("stack", "deploy", shop.name, "-f", shop.file, fails=True)
    assert "cannot contain the password of database redis" in said
    assert shop.request("GET", path) == before


def test_the_variables_in_the_manual_expand(shop):
    shop.deploy(1, env_file=[{"path": ".env", "required": False}])
    # A simulated PostgreSQL would add nothing to this test.
    shop.database("add", "redis")
    shop.database("add", "redis", "--name", "postgres", "--variable", "DATABASE_URL")
    (page,) = pages(["stack-deploys"])
    for _, command in of_blocks(page):
        if command.startswith(("hivemind env", "hivemind database")):
            shop.run(*shlex.split(command.replace("shop", shop.name))[1:])
    broker, url = shop.read("BROKER", "DATABASE_URL")
    assert (broker, url.endswith("@postgres:6379?sslmode=disable")) == (f"{make_url(shop)}/1", True)
