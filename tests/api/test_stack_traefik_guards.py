"""Tests that translating Traefik labels never weakens their access restrictions."""

from urllib.parse import urlsplit

import msgspec
import pytest

from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project
from tests.api.traefik_files import CASES, EVERYDAY, A, compose, describe, translate, with_middleware

ROUTERS, MIDDLEWARES = "traefik.http.routers.", "traefik.http.middlewares."
OFFICE = {"traefik.enable": "true", f"{MIDDLEWARES}office.ipallowlist.sourcerange": "192.0.2.0/24"}
WIKI = {"traefik.enable": "true", f"{ROUTERS}wiki.rule": "Host(`wiki.test`)"}
OPTIONS = {
    "providers.docker.exposedByDefault": "false",
    "entryPoints.websecure.address": ":443",
    "entryPoints.websecure.http.middlewares": "office@docker",
}
FLAGS = [f"--{name}={value}" for name, value in OPTIONS.items()]
FILE = """
providers: {docker: {exposedByDefault: false}}
entryPoints: {websecure: {address: ":443", http: {middlewares: [office@docker]}}}
"""


def deploy(labels, file=FILE, **proxy):
    services = {
        "proxy": {"image": "traefik:v3", "labels": OFFICE, "ports": [{"target": 443, "published": "443"}], **proxy},
        "wiki": {"image": "web", "labels": {**WIKI, **labels}, "expose": ["80"]},
        "tools": {"image": "web", "labels": {f"{ROUTERS}tools.rule": "Host(`tools.test`)"}},
    }
    return translate_project(
        msgspec.convert({"services": services, "configs": {"t": {"content": file}}}, ComposeProject), "s"
    )


@pytest.mark.parametrize(
    "source",
    [
        {"command": FLAGS},
        {"environment": {f"TRAEFIK_{name.upper().replace('.', '_')}": value for name, value in OPTIONS.items()}},
        {"configs": [{"source": "t", "target": "/etc/traefik/traefik.yml"}]},
    ],
)
def test_the_static_traefik_configuration_is_applied(source):
    result = deploy(
        {"traefik.tcp.routers.ssh.rule": "HostSNI(`*`)", "traefik.tcp.routers.ssh.entrypoints": "ssh"}, **source
    )
    assert not result.refusals
    assert [route.allow_from for route in result.apps["wiki"].routes] == [("192.0.2.0/24",)]
    assert not result.apps["tools"].routes
    assert any("tcp.routers.ssh" in note.place for note in result.notes)


@pytest.mark.parametrize(
    "flag", ["--providers.file.directory=/d", "--providers.docker.constraints=x", "--configFile=/x.yml", "--new.guard"]
)
def test_options_that_are_not_understood_are_refused(flag):
    assert [note.place for note in deploy({}, command=[*FLAGS, flag]).refusals] == ["services.proxy"]


@pytest.mark.parametrize("ports", [[], [{"target": 443, "published": "443", "host_ip": "127.0.0.1"}]])
def test_private_entry_points_give_no_routes(ports):
    assert not deploy({}, command=FLAGS, ports=ports).apps["wiki"].routes


def test_a_client_must_pass_all_allow_lists():
    labels = {f"{ROUTERS}wiki.middlewares": "wide", f"{MIDDLEWARES}wide.ipallowlist.sourcerange": "192.0.0.0/8,::/0"}
    assert deploy(labels, command=FLAGS).apps["wiki"].routes[0].allow_from == ("192.0.2.0/24",)


@pytest.mark.parametrize(
    ("condition", "middleware", "priority", "is_refused"),
    [
        ("PathPrefix(`/admin/`)", "basicauth.users", "0", False),
        ("PathPrefix(`/admin`)", "basicauth.users", "0", True),
        ("PathPrefix(`/admin/`)", "forwardauth.address", "0", True),
        ("PathPrefix(`/admin/`)", "forwardauth.address", "1", False),
        ("Method(`POST`)", "basicauth.users", "0", True),
        ("!ClientIP(`10.0.0.0/8`)", "basicauth.users", "0", True),
    ],
)
def test_restricted_requests_do_not_fall_through_to_an_open_route(condition, middleware, priority, is_refused):
    labels = {
        f"{ROUTERS}admin.rule": f"Host(`wiki.test`) && {condition}",
        f"{ROUTERS}admin.middlewares": "login",
        f"{ROUTERS}admin.priority": priority,
        f"{MIDDLEWARES}login.{middleware}": "ann:x",
    }
    assert bool(deploy(labels, command=FLAGS).refusals) is is_refused


def test_a_configuration_that_expands_without_bounds_is_refused():
    file = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 10}]\n" for n in range(12))
    result = deploy({}, file, configs=[{"source": "t", "target": "/etc/traefik/traefik.yml"}])
    assert "traefik.yml cannot be read" in str(result.refusals[0])


@pytest.mark.parametrize("name", CASES)
def test_known_compose_files_get_the_expected_routes(name):
    """The soak in test_stack_traefik_compared.py gives the same files to the real Traefik."""
    services, routes = CASES[name]
    assert describe(translate(services)) == routes


@pytest.mark.parametrize(("service", "count"), [("one-s", 1), ("api@internal", 0), ("", 0)])
def test_a_router_of_traefik_itself_to_another_container_gets_a_warning(service, count):
    labels = {f"{ROUTERS}r.rule": "Host(`a.test`)", **({f"{ROUTERS}r.service": service} if service else {})}
    notes = translate(compose({"traefik.enable": "true"}, proxy=labels)).notes
    assert sum("is not in the labels of proxy" in note.message for note in notes) == count


@pytest.mark.parametrize("name", EVERYDAY)
def test_common_middlewares_have_routes_and_no_warning(name):
    services, expected = EVERYDAY[name]
    result = translate(services)
    assert [note for note in result.notes if "middleware" in note.message or note.refused] == []
    for request, outcome in expected.items():
        url = urlsplit(f"//{request}")
        routes = [each for each in result.apps["one"].routes if each.domain == url.netloc and each.has(url.path)]
        route = max(routes, key=lambda each: (each.exact, len(each.path)))
        whole = request.removeprefix(url.netloc)
        if route.redirection is None:
            assert (whole.removeprefix(route.stripped_prefix) or "/") == outcome
        else:
            assert route.redirection.to + ("" if route.exact else whole) == outcome


def test_compression_and_hsts_become_settings():
    result = translate(with_middleware(A, headers_stsSeconds="600", headers_stsPreload="true"))
    assert result.apps["one"].routes[0].hsts == "600s"
    assert result.apps["one"].routes[0].headers.response == {"Strict-Transport-Security": "max-age=600; preload"}
    assert translate(with_middleware(A, compress_minResponseBodyBytes="9")).apps["one"].routes[0].compress
