"""Tests routes in compose files, from `x-hivemind` and from Traefik labels."""

import re
from pathlib import Path
from typing import Any

import msgspec
import pytest

from api.formats.compose.loader.normalisation import normalise_compose_document
from api.formats.compose.loader.yaml_parsing import parse_documents
from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import NO_TIMEOUT, HttpRoute, Redirect
from hivemind.cli.specs.app_spec import read_named_app_spec
from tests.api.conftest import World

RULE = "traefik.http.routers.web.rule"
PORT = "traefik.http.services.web.loadbalancer.server.port"
MIDDLEWARES = "traefik.http.routers.web.middlewares"


def translate_services(services: dict[str, Any], **options: Any) -> tuple[dict[str, AppSpec], list[str]]:
    project = msgspec.convert({"services": services}, ComposeProject, strict=False)
    result = translate_project(project, "shop", **options)
    assert not result.refusals
    return dict(result.apps), list(map(str, result.notes))


def make_label_route(**fields: Any) -> HttpRoute:
    """A route from labels, which has no time limit, as in Traefik."""
    return HttpRoute(**fields, **({} if "redirect" in fields else {"timeout": NO_TIMEOUT}))


def routes(labels: dict[str, str], **service: Any) -> tuple[list[HttpRoute], list[str]]:
    apps, notes = translate_services({"web": {"image": "web", "labels": labels, **service}})
    return apps["web"].routes, notes


@pytest.mark.parametrize(
    ("rule", "keys"),
    [
        ("Host(`a.example`)", [("a.example", "/")]),
        ('Host("A.example") && PathPrefix(`/api/`)', [("a.example", "/api")]),
        ("Host(`a.example`, `b.example`)", [("a.example", "/"), ("b.example", "/")]),
        ("Host(`a.example`) || Host(`b.example`) && PathPrefix(`/x`)", [("a.example", "/"), ("b.example", "/x")]),
        (
            "(Host(`a.example`)||Host(`b.example`))&&(PathPrefix(`/x`) || PathPrefix(`/y`))",
            [("a.example", "/x"), ("a.example", "/y"), ("b.example", "/x"), ("b.example", "/y")],
        ),
        ("Host(`a.example`) && PathPrefix(`/`) && PathPrefix(`/x`)", [("a.example", "/x")]),
        ("Host(`a.example`) && PathPrefix(`/x`) && Path(`/x/`)", [("a.example", "/x/", True)]),
    ],
)
def test_traefik_rules_become_domains_and_paths(rule: str, keys: list[tuple[Any, ...]]) -> None:
    found, notes = routes({RULE: rule, PORT: "8080"})
    assert [route.key for route in found] == [key if len(key) == 3 else (*key, False) for key in keys]
    assert {route.port for route in found} == {8080}
    prefixes = re.findall(r"PathPrefix\(`(/[xy])`\)", rule) if "Path(" not in rule else []
    assert [note.partition(": gets ")[2].split()[0] for note in notes] == prefixes


@pytest.mark.parametrize(
    ("rest", "port", "is_noted"), [("one", "80", False), ("one", "81", True), ("two", "80", True), (None, "", True)]
)
def test_a_prefix_that_matches_less_than_in_traefik_is_reported(rest: str | None, port: str, is_noted: bool) -> None:
    """`rest` is the service with a router for the whole domain, which gets /apiv2 here."""
    labels = {"one": {RULE: "Host(`a.example`) && PathPrefix(`/api`)", PORT: "80"}, "two": {}}
    labels["one"]["traefik.http.routers.web.service"] = "web"
    if rest is not None:
        labels[rest]["traefik.http.routers.all.rule"] = "Host(`a.example`)"
        labels[rest]["traefik.http.routers.all.service"] = "all"
        labels[rest]["traefik.http.services.all.loadbalancer.server.port"] = port
    _, notes = translate_services({name: {"image": "web", "labels": each} for name, each in labels.items()})
    message = "gets /api and /api/…, but not /apiv2 as in Traefik: name such paths, too"
    assert notes == [f"services.one.labels.traefik.http.routers.web: {message}"] * is_noted


@pytest.mark.parametrize(
    ("labels", "reason"),
    [
        ({RULE: "HostRegexp(`.*`)"}, "HostRegexp(…) in a rule is not supported"),
        ({RULE: "Host(`a.example`) && !PathPrefix(`/x`)"}, "`!` in a rule is not supported"),
        ({RULE: "PathPrefix(`/x`)"}, "expected Host(…) in each part of the rule, got 'PathPrefix(`/x`)'"),
        ({RULE: "Host(`a.example`"}, "'Host(`a.example`' in the rule is not understood"),
        ({RULE: "(Host(`a.example`)"}, "the rule is not complete"),
        ({RULE: "Host(`a_b`)"}, "domain: expected a domain such as shop.example.com"),
        ({RULE: "Host(`a.example`)", MIDDLEWARES: "sso@file"}, "middleware 'sso@file' is not in this file"),
        (
            {
                RULE: "Host(`a.example`)",
                MIDDLEWARES: "sso",
                "traefik.http.middlewares.sso.digestAuth.users": "ann:realm:0a",
            },
            "`digestauth.users` of middleware 'sso' is not supported, and may protect the service",
        ),
        ({RULE: "Host(`a.example`)", "traefik.http.routers.web.service": "api@internal"}, "service 'api@internal' is"),
        ({RULE: "Host(`a.example`)", "traefik.http.routers.web.tls.options": "mtls@file"}, "its `tls.options` may ask"),
    ],
)
def test_no_service_is_less_restricted_than_with_traefik(labels: dict[str, str], reason: str) -> None:
    found, (note,) = routes(labels)
    assert not found
    assert note.startswith(f"services.web.labels.traefik.http.routers.web: no route: {reason}")


def test_middlewares_of_any_service_become_settings() -> None:
    auth = {
        "traefik.http.middlewares.all.chain.middlewares": "staff,office",
        "traefik.http.middlewares.staff.basicauth.users": "ann:$$apr1$$x$$y,bob:{SHA}z",
        "traefik.http.middlewares.office.ipAllowList.sourceRange": "10.0.0.0/8, 192.168.7.1",
    }
    web = {
        RULE: "Host(`a.example`) && PathPrefix(`/api`)",
        MIDDLEWARES: "all@docker, strip, wide, zip",
        "traefik.http.middlewares.strip.stripprefix.prefixes": "/api,/v1",
        "traefik.http.middlewares.wide.buffering.maxRequestBodyBytes": "1000",
        "traefik.http.middlewares.zip.compress": "true",
        "traefik.http.services.web.loadbalancer.sticky.cookie.name": "node",
        "traefik.http.services.web.loadbalancer.server.scheme": "https",
        PORT: "8443",
    }
    services = {"proxy": {"image": "proxy", "labels": auth}, "web": {"image": "web", "labels": web}}
    result = translate_project(ComposeProject(services=services), "shop")
    assert result.apps["web"].routes == [
        make_label_route(
            domain="a.example",
            path="/api",
            port=8443,
            scheme="https",
            strip_path=True,
            basic_auth="staff.users",
            allow_from=("10.0.0.0/8", "192.168.7.1"),
            max_body=1000,
            compress=True,
            sticky=True,
        )
    ]
    assert result.secrets["staff.users"].content == "ann:$apr1$x$y\nbob:{SHA}z\n"
    assert [note.message for note in result.notes] == [
        "gets /api and /api/…, but not /apiv2 as in Traefik: name such paths, too",
    ]


def test_routers_for_http_and_https_are_one_route() -> None:
    secure = {RULE: "Host(`a.example`)", "traefik.http.routers.web.entrypoints": "websecure", PORT: "80"}
    plain = {"traefik.http.routers.old.rule": "Host(`a.example`)", "traefik.http.routers.old.entrypoints": "web"}
    redirect = {
        "traefik.http.routers.old.middlewares": "https",
        "traefik.http.middlewares.https.redirectscheme.scheme": "https",
    }
    assert routes({**secure, **plain}) == ([make_label_route(domain="a.example", port=80, keep_http=True)], [])
    assert routes({**secure, **plain, **redirect}) == ([make_label_route(domain="a.example", port=80)], [])
    assert routes({**plain, PORT: "80"}) == ([make_label_route(domain="a.example", port=80, tls="off")], [])


@pytest.mark.parametrize(
    ("regex", "replacement", "redirect"),
    [
        (r"^https?://www\.(.+)", "https://$${1}", Redirect(to="https://a.example")),
        (r"https?://www.a.example/(.*)", "https://b.example/new/$1", Redirect(to="https://b.example/new")),
        (r"^https?://www[.]a[.]example(/.*)?$$", "https://b.example${1}", Redirect(to="https://b.example")),
        (r"^https://www\.a\.example", "https://b.example", Redirect(to="https://b.example")),
        (r"^https?://www\.(.*)", "https://b.example/?x=1", Redirect(to="https://b.example/?x=1", keep_path=False)),
        (".*", "https://b.example/sale/", Redirect(to="https://b.example/sale/", keep_path=False)),
        (r"^https?://b\.example/(.*)", "https://c.example/$1", None),
    ],
)
def test_regex_redirects_become_domain_redirects(regex: str, replacement: str, redirect: Redirect | None) -> None:
    labels = {
        RULE: "Host(`WWW.a.example`)",
        PORT: "80",
        MIDDLEWARES: "www",
        "traefik.http.middlewares.www.redirectRegex.regex": regex,
        "traefik.http.middlewares.www.redirectRegex.replacement": replacement,
        "traefik.http.middlewares.www.redirectRegex.permanent": "true",
    }
    fields: dict[str, Any] = {"port": 80} if redirect is None else {"redirect": redirect}
    assert routes(labels) == ([make_label_route(domain="www.a.example", **fields)], [])


@pytest.mark.parametrize(
    ("regex", "replacement", "reason"),
    [
        (r"^(https?://[^/]+/\pL+)$", "$${1}/", r"expected characters, classes, groups, | and repeats, got '\\pL+)$'"),
        (
            r"^(https?://[^/]+$",
            "$${1}/",
            "expected a regular expression: missing ), unterminated subpattern at position 1",
        ),
    ],
)
def test_unsupported_patterns_that_hide_nothing_are_ignored(regex: str, replacement: str, reason: str) -> None:
    labels = {
        RULE: "Host(`a.example`)",
        PORT: "80",
        MIDDLEWARES: "slash",
        "traefik.http.middlewares.slash.redirectregex.regex": regex,
        "traefik.http.middlewares.slash.redirectregex.replacement": replacement,
    }
    found, (note,) = routes(labels)
    assert found == [make_label_route(domain="a.example", port=80)]
    assert note.endswith(f"ignored: `redirectregex.regex` of middleware 'slash': {reason}")


def test_a_router_that_only_redirects_needs_no_service() -> None:
    labels = {
        RULE: "Host(`a.example`) || Host(`www.a.example`)",
        PORT: "80",
        MIDDLEWARES: "www",
        "traefik.http.middlewares.www.redirectregex.regex": r"^https?://www\.(.*)",
        "traefik.http.middlewares.www.redirectregex.replacement": "https://$${1}",
    }
    redirected = make_label_route(domain="www.a.example", redirect=Redirect(to="https://a.example", status=307))
    assert routes(labels) == ([make_label_route(domain="a.example", port=80), redirected], [])
    only = {**labels, RULE: "Host(`www.a.example`)", "traefik.http.routers.web.service": "noop@internal"}
    assert routes(only) == ([redirected], [])
    path = {**only, RULE: "Host(`www.a.example`) && Path(`/x`)"}
    (route,), _ = routes(path)
    assert route.redirect == Redirect(to="https://a.example/x", status=307)


def test_a_route_uses_the_container_port() -> None:
    (route,), notes = routes({RULE: "Host(`a.example`)"}, expose=["9000", "8000"])
    assert (route.port, notes) == (8000, [])
    (route,), (note,) = routes({RULE: "Host(`a.example`)"})
    assert route.port == 80
    assert "port 80 of the container is assumed" in note


def test_the_built_in_proxy_replaces_the_traefik_service() -> None:
    services = {
        "proxy": {
            "image": "traefik:v3.1",
            "ports": [{"target": 80, "published": "80"}],
            "labels": {"traefik.http.routers.api.rule": "Host(`b.example`)"},
        },
        "web": {"image": "web", "labels": {RULE: "Host(`a.example`)", PORT: "80"}, "depends_on": {"proxy": {}}},
    }
    apps, notes = translate_services(services)
    assert list(apps) == ["web"]
    assert not apps["web"].depends_on
    assert notes == ["services.proxy: left out: every node serves the domains in the labels itself"]
    apps, notes = translate_services({"web": services["web"]}, proxy="edge/traefik")
    assert not apps["web"].routes
    assert notes == ["services.web.labels: make no routes: app 'edge/traefik' runs Traefik"]
    assert list(translate_services({"proxy": services["proxy"]})[0]) == ["proxy"]


def test_explicit_routes_take_precedence_over_labels() -> None:
    given = {"routes": ["a.example/api=8080", {"domain": "b.example", "port": 8080, "sticky": True}]}
    found, notes = routes({RULE: "Host(`c.example`)"}, **{"x-hivemind": given, "x-other": 1})
    assert found == [
        HttpRoute(domain="a.example", path="/api", port=8080),
        HttpRoute(domain="b.example", port=8080, sticky=True),
    ]
    assert not notes


_WRITTEN = {
    "domain": ["b.example", "'123'"],
    "path": ["/1"],
    "port": ["8000", "8_000", "+8000"],
    "scheme": ["h2c"],
    "tls": ["off", "auto", "'2024'"],
    "redirect": ["~", "https://b.example", "{to: 'https://b.example', status: 302, keep_path: no}"],
    "basic_auth": ["'1234'", "null"],
    "allow_from": ["[10.0.0.0/8]"],
    "login": ["{groups: [staff, '2024']}", "{forward: {url: 'http://sso', keep_location: true}}"],
    "timeout": ["90", "0.5", ".5", "10m"],
    "max_body": ["1000", "1_000", "10M"],
    **{name: ["true", "True", "yes", "On", "no", "OFF"] for name in ("exact", "keep_http", "strip_path", "sticky")},
    "compress": ["true", "yes", "OFF"],
    "durable_responses": ["true", "yes", "OFF"],
    "strip_prefix": ["''", '""'],
    "hsts": ["180d", "0", "31536000"],
    "hold_timeout": ["2m", "0", "0s", "90"],
    "headers": ["{request: {X-Level: '1', Cookie: ''}, response: {X-Frame-Options: DENY}}"],
    "cors": ["{origins: ['*'], credentials: yes, max_age: 600, anonymous_preflight: off}"],
    "rate_limit": ["{requests: 1_000, period: 60, burst: 5}", "{requests: 5, period: 0.5}"],
    "redirects": ["[{pattern: '/old$', to: /new, status: 302}]"],
    "rewrites": ["[{pattern: '^/v[0-9]', to: ''}]"],
    "probe": ["/health", "off", "'off'"],
}
"""Spellings in YAML for each field of a route."""


@pytest.mark.parametrize("name", HttpRoute.__struct_fields__)
def test_explicit_routes_are_parsed_like_those_of_app_files(name: str, tmp_path: Path) -> None:
    for value in _WRITTEN[name]:
        route = ", ".join(f"{key}: {text}" for key, text in {"domain": "a.example", name: value}.items())
        (tmp_path / "app.yaml").write_text(f"{{name: web, image: web, routes: [{{{route}}}]}}")
        expected = msgspec.convert(read_named_app_spec(tmp_path / "app.yaml", "web"), AppSpec).routes
        service = f"{{image: web, expose: [8000], x-hivemind: {{routes: [{{{route}}}]}}}}"
        (document,) = parse_documents(f"services: {{web: {service}}}".encode())
        apps, _ = translate_services(normalise_compose_document(document, tmp_path)["services"])
        assert apps["web"].routes == expected, value


@pytest.mark.parametrize(
    ("given", "refusal"),
    [
        ({"route": []}, "services.web.x-hivemind: object contains unknown field `route`"),
        ({"routes": ["a b"]}, "services.web.x-hivemind.routes[0]: expected [http://]DOMAIN[/PATH][=PORT], got 'a b'"),
        ({"routes": [{"domain": "a_b", "port": 1}]}, "services.web.routes[0].domain: expected a domain such as"),
    ],
)
def test_invalid_routes_are_refused(given: Any, refusal: str) -> None:
    services = {"web": {"image": "web", "x-hivemind": given}}
    (note,) = translate_project(ComposeProject(services=services), "shop").refusals
    assert str(note).startswith(refusal)


async def test_a_domain_moves_from_one_service_to_another(admin: Any, world: World) -> None:
    def project(owner: str) -> dict[str, Any]:
        given = {"a": {"image": "a"}, "b": {"image": "b"}}
        given[owner] |= {"x-hivemind": {"routes": ["shop.example=80"]}}
        return {"compose": {"services": {name: {"expose": ["80"], **each} for name, each in given.items()}}}

    for owner in ("a", "b"):
        status, answer = await admin.send("PUT", "/stacks/shop", project(owner))
        assert status == 200, answer
        assert (await admin.get("/domains/shop.example"))["apps"] == [owner]


@pytest.mark.parametrize("value", ["false", "true", "missing"])
async def test_an_unknown_tls_value_is_refused_with_the_choices(admin: Any, value: str) -> None:
    service = {"image": "web:1", "x-hivemind": {"routes": [{"domain": "shop.test", "port": 80, "tls": value}]}}
    status, error = await admin.send("PUT", "/stacks/shop", {"compose": {"services": {"web": service}}})
    assert status == 400
    assert "routes[0].tls: expected `auto`, `off` for plain HTTP, or the name of a certificate" in error["message"]
