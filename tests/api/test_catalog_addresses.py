"""Tests the routes, URLs and values parsed from catalog templates against the upstream platforms' behaviour."""

import json
from itertools import product
from typing import Any

import pytest

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.yaml_parsing import parse_documents
from api.stacks.catalog.project_draft import BrokenTemplate
from api.stacks.catalog.templates import parse_templates, search_templates
from tests.api.test_catalog_readers import list_routes, make_coolify_template, make_dokploy_template, read

MAIN = "${main_domain}"


def make_template(*env: str, hosts: tuple[str, ...] = (MAIN,), **web: Any) -> dict[str, str]:
    """Return a Dokploy template whose `hosts` lead to port 3000."""
    domains = ", ".join(f'{{serviceName = "web", port = 3000, host = "{host}"}}' for host in hosts)
    return make_dokploy_template(
        f'variables.main_domain = "${{domain}}"\n[config]\nenv = {json.dumps(env)}\ndomains = [{domains}]', **web
    )


def read_environment(files: dict[str, str], **given: str) -> dict[str, str]:
    return read(files, **given)[0]["services"]["web"]["environment"]


def test_every_spelling_of_a_public_url_becomes_https_without_a_port() -> None:
    schemes = ("http", "https", "${SCHEME}", "$SCHEME", "${UNSET:-http}", "http${UNSET:+s}", "ws", "ws${UNSET:+s}")
    hosts, ports = ("app.test", "$HOST", "${HOST}", "${HOST:-localhost:1}"), ("", ":80", ":3000", ":${PORT}")
    urls = {f"U{i}": "{}://{}{}/a".format(*parts) for i, parts in enumerate(product(schemes, hosts, ports))}
    found = read_environment(make_template("SCHEME=http", f"HOST={MAIN}", "PORT=3000", environment=urls))
    for name, url in urls.items():
        assert found[name] == f"{'wss' if url.startswith('ws') else 'https'}://app.test/a", url


@pytest.mark.parametrize("port", ["3000:3000", {"published": 3000, "target": 3000}])
def test_urls_that_the_route_does_not_serve_stay(port: Any) -> None:
    urls = ["http://web:3000", "http://app.test:3000", "http://app.test:81", "news://app.test", "http://app.test.org"]
    found = read_environment(make_template(f"A={' '.join(urls)}", ports=[port]))
    assert found["A"].split() == urls


@pytest.mark.parametrize(
    ("hosts", "routed"),
    [
        ((MAIN, f"api-{MAIN}"), ["app.test", "api.app.test"]),
        (("ui.yourdomain.com", "api.yourdomain.com"), ["app.test", "api.app.test"]),
        ((MAIN, "wiki.corp.test"), ["app.test", "wiki.corp.test"]),
        ((MAIN, f"api.{MAIN}", f"api-{MAIN}"), ["app.test", "api.app.test", "api-app.test"]),
    ],
)
def test_sibling_and_placeholder_hosts_move_below_the_domain(hosts: tuple[str, ...], routed: list[str]) -> None:
    project, _ = read(make_template(f"API=http://{hosts[-1]}/v1", hosts=hosts))
    assert [each[1] for each in list_routes(project)] == routed
    assert project["services"]["web"]["environment"]["API"] == f"https://{routed[-1]}/v1"


def test_comments_are_removed_from_the_template_but_not_from_given_values() -> None:
    lines = "A=1 # one", "B= # none", 'C="a # b" # c', "D='a # b'", "E=a#b", f"F={MAIN} # host", "G=x # yours"
    found = read_environment(make_template(*lines), G="my # own")
    assert [found[name] for name in "ABCDEFG"] == ["1", "", "a # b", "a # b", "a#b", "app.test", "my # own"]


@pytest.mark.parametrize(
    ("keys", "port"),
    [({"expose": ["81/tcp"]}, "81"), ({"healthcheck": {"test": "curl http://localhost:82/"}}, "82"), ({}, "3000")],
)
def test_a_secondary_service_gets_its_own_port(keys: dict[str, Any], port: str) -> None:
    api = {"image": "api", "environment": ["SERVICE_URL_API"], **keys}
    project, _ = read(make_coolify_template("SERVICE_URL_WEB_3000", header="# port: 3000\n", api=api))
    assert list_routes(project) == [("api", "api.app.test", port), ("web", "app.test", "3000")]


def test_minio_is_public_only_if_the_template_uses_its_url_variables() -> None:
    uses = "SERVICE_URL_WEB", "A=$SERVICE_URL_MINIO", "B=$MINIO_SERVER_URL"
    assert list_routes(read(make_coolify_template(*uses, s3={"image": "minio/minio:1"}))[0]) == [
        ("web", "app.test", "80")
    ]
    files = make_coolify_template(*uses, "C=$MINIO_BROWSER_REDIRECT_URL", s3={"image": "minio/minio:1"})
    assert list_routes(read(files)[0])[:2] == [("s3", "console.app.test", "9001"), ("s3", "minio.app.test", "9000")]
    found = read_environment(files, MINIO_BROWSER_REDIRECT_URL="https://own.test")
    assert [found[name] for name in "ABC"] == ["https://minio.app.test", "https://minio.app.test", "https://own.test"]


def test_the_declared_domain_of_logto_points_to_its_endpoint() -> None:
    uses = ["SERVICE_URL_LOGTO", "A=$LOGTO_ENDPOINT", "B=$LOGTO_ADMIN_ENDPOINT"]
    files = make_coolify_template(web={"image": "svhd/logto:${TAG:-1}", "environment": uses})
    assert list_routes(read(files)[0]) == [("web", "app.test", "3001"), ("web", "admin.app.test", "3002")]
    assert [read_environment(files)[name] for name in "AB"] == ["https://app.test", "https://admin.app.test"]


def test_only_coolify_merges_lists() -> None:
    text = """
x-env: &env [A=1, B=1]
x-mounts: &mounts ["data:/data"]
x-base: &base {image: web}
services:
  web: {<<: [*base], volumes: {<<: *mounts}, environment: {<<: *env, B: two}}
"""
    web = read({"app.yaml": text})[0]["services"]["web"]
    assert (web["environment"], web["volumes"][0]["target"]) == ({"A": "1", "B": "two"}, "/data")
    with pytest.raises(ComposeError, match="expected a mapping after"):
        parse_documents(text.encode())
    with pytest.raises(BrokenTemplate, match="line 6: expected only texts"):
        read({"app.yaml": text.replace("two", "[]")})


def test_a_search_ranks_name_matches_first() -> None:
    names = ["press", "press-with-db", "bpress", "another"]
    templates = parse_templates("team", {f"{name}.yaml": "# tags: press" for name in names})
    assert [each.item.name for each in search_templates(templates, "Press")] == names
