"""Tests that real HAProxy with translated labels passes no request that real Traefik blocks.

Routes differ from routers in these ways, which let no other client in:

- A request that Traefik passed by plain HTTP may pass by HTTPS, too.
- A route also has other spellings of its paths, such as `/a/` for a guarded `Path(/a)`.
- The route of `PathPrefix(/a/)` has `/a` if no router does.
- `/ab` and `/a;v` go to the route `/`, not to that of `PathPrefix(/a)`.
- So do the requests of an unguarded router with `HostRegexp`, which gets no route.

A file without routes is compared the other way round: a warning must name each service that Traefik serves. A file
that a deploy would refuse is compared without the routers that cause the refusal.

`HIVEMIND_TRAEFIK_FILES` is the number of random files, and `HIVEMIND_TRAEFIK_SEED` the seed of the first one.
"""

import base64
import http.client
import itertools
import json
import os
import random
import re
import socket
import ssl
from contextlib import ExitStack, contextmanager

import pytest

from api.formats.compose.traefik.labels import group_options_by_name
from consensus.model.http_route import OFF
from consensus.model.service import Strategy
from runtime.network.routes import Backend
from runtime.proxy.config import BasicAuthAccess
from runtime.proxy.htpasswd import parse_users
from runtime.proxy.route_targets import Replica, RouteTarget
from tests.api.traefik_files import (
    CASES,
    EVERYDAY,
    FLAGS,
    PORT,
    PORTS,
    compose,
    describe,
    make_random_services,
    secure,
    translate,
)
from tests.runtime.proxy.test_answers import HTTP, HTTPS
from tests.runtime.proxy.test_guards import proxy, run_server
from tests.support import traefik
from tests.support.addresses import free_addresses
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.soak,
    pytest.mark.haproxy,
    pytest.mark.skipif(traefik.why_no_traefik() is not None, reason=traefik.why_no_traefik() or ""),
]
FIRST_SEED = int(os.environ.get("HIVEMIND_TRAEFIK_SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("HIVEMIND_TRAEFIK_FILES", "1000")))
HOSTS = ("a.test", "A.test.:443", "b.test", "x.a.test", "y.a.test")
CLIENTS = (("127.0.1.1", ""), ("127.1.0.1", ""), ("127.0.1.1", "ann"), ("127.1.0.1", "ann"), ("127.0.1.1", "bob"))
"""Addresses inside and outside of the allow lists, each with a user or none."""
PATHS = ("/", "/x", "/a", "/ab", "/a/", "/a/x", "/a/b", "/a/b/", "/a/b/x")
SPELLINGS = {
    "/%61/x": "/a/x",
    "//a/x": "/a/x",
    "/A/x": "/a/x",
    "/a%2Fx": "/a/x",
    "/a;v/x": "/a/x",
    "/x/../a/x": "/a/x",
    "/a/%2e%2e/x": "/x",
    "/a//b/x": "/a/b/x",
    "/a/100%.txt": "/a/x",
}
READY, SHIFT = 9000, 9000
"""The port that tells when Traefik has read the labels, and what is added to the ports of entry points."""


class Client:
    """Sends requests to one port, and keeps a connection for each domain and client address."""

    def __init__(self, address, port, *, has_tls):
        self.server, self.has_tls, self.connections = (address, port), has_tls, {}
        self.refused, self.last = set(), None
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE

    def get(self, host, path, client):
        """Return the name of the backend that answered, else the status; 0 if the handshake failed."""
        source, user = client
        if host in self.refused:
            return 0
        login = {"Authorization": f"Basic {base64.b64encode(f'{user}:secret'.encode()).decode()}"} if user else {}
        connection = self.connections.setdefault((host, source), http.client.HTTPConnection(*self.server))
        is_new = connection.sock is None
        try:
            if is_new:
                connection.sock = socket.create_connection(self.server, 60, (source, 0))
                if self.has_tls:
                    name = host.partition(":")[0].rstrip(".").lower()
                    connection.sock = self.context.wrap_socket(connection.sock, server_hostname=name)
            connection.request("GET", path, headers={"Host": host, **login})
            answer = self.last = connection.getresponse()
            answer.read()
        except ssl.SSLError, ConnectionResetError, BrokenPipeError:
            connection.close()
            if is_new:
                self.refused.add(host)
            return self.get(host, path, client)
        return answer.getheader("Backend") or answer.status

    def follow(self, request):
        """Return the address of the redirect for `DOMAIN/PATH`, or the path that the backend has got."""
        host, _, path = request.partition("/")
        status = self.get(host, f"/{path}", CLIENTS[0])
        return self.last.getheader("Location") or self.last.getheader("Seen") or status

    def close(self):
        for connection in self.connections.values():
            connection.close()


@pytest.fixture(scope="module")
def backends():
    """The address of each service's server."""

    def answering_as(name):
        class Server(traefik.QuietHandler):
            def do_GET(self):
                # A request that is not confined to the folder, or that has another user, gets something else.
                marks = ("confined" * self.path.startswith("/public/"), self.headers.get("X-User"))
                self.answer(200, Backend=" ".join(filter(None, (name, *marks))), Seen=self.path)

        return Server

    addresses = dict(zip(("one", "two", "proxy"), free_addresses(3, (PORT,)), strict=True))
    with ExitStack() as servers:
        for name, address in addresses.items():
            servers.enter_context(traefik.serving(answering_as(name), address, PORT))
        yield addresses


@contextmanager
def run_traefik(services, backends, folder):
    """Yield clients of the entry points that are published on all addresses, for plain HTTP and for TLS."""
    (address,) = free_addresses(1, (READY, *(each["target"] + SHIFT for each in PORTS)))
    given = services["proxy"]
    flags = [re.sub(r"=:(\d+)$", lambda m: f"={address}:{int(m[1]) + SHIFT}", f) for f in given.get("command", FLAGS)]
    flags += [f"--entrypoints.traefik.address={address}:{READY}", "--api.insecure=true"]
    if "command" not in given:
        certificates = {"caFiles": [self_signed("ca.test").chain], "clientAuthType": "RequireAndVerifyClientCert"}
        dynamic = {
            "http": {"middlewares": {"sso": {"ipAllowList": {"sourceRange": ["127.9.9.9"]}}}},
            "tls": {"options": {"mtls": {"clientAuth": certificates}}},
        }
        (folder / "dynamic.yml").write_text(json.dumps(dynamic))
        flags += [f"--providers.file.filename={folder}/dynamic.yml", "--entrypoints.websecure.http.tls=true"]
    containers = [traefik.container(name, each["labels"], backends[name], PORT) for name, each in services.items()]
    containers.append(traefik.container("ready", {"traefik.enable": "true"}, backends["proxy"], PORT))
    public = [each for each in given.get("ports", PORTS) if "host_ip" not in each and "protocol" not in each]
    clients = [Client(address, each["target"] + SHIFT, has_tls=tls) for each in public for tls in (False, True)]
    api = Client(address, READY, has_tls=False)
    awaited = [
        "services/ready-s@docker",
        "services/noop@internal",
        *["middlewares/sso@file"] * ("command" not in given),
    ]
    with ExitStack() as stack:
        flags += stack.enter_context(traefik.docker_api(containers))
        stack.enter_context(run_server([os.environ[traefik.VARIABLE], *flags], folder, address, READY))
        for client in (api, *clients):
            stack.callback(client.close)
        log = folder / f"{READY}.log"

        def is_ready():
            assert "goroutine" not in log.read_text(), log.read_text()
            return all(api.get("api", f"/api/http/{each}", CLIENTS[0]) == 200 for each in awaited)

        wait_until(is_ready, 60)
        yield clients


@contextmanager
def run_haproxy(result, backends, folder):
    """Yield clients for plain HTTP and for TLS."""
    targets = [
        RouteTarget(
            app=name,
            namespace="s",
            route=route,
            strategy=Strategy.ROUND_ROBIN,
            replicas=(Replica(Backend(f"{name}.0.0a", "n1", PORT, backends[name], PORT), 1),),
        )
        for name, app in result.apps.items()
        for route in app.routes
    ]
    access = {
        each.name: BasicAuthAccess(parse_users(result.secrets[each.route.basic_auth].content.encode()))
        for each in targets
        if each.route.basic_auth
    }
    bundle = self_signed("any.test")
    (folder / "own.pem").write_text(bundle.chain + bundle.key)
    served = {each.name: "own.pem" for each in targets if each.route.tls != OFF}
    with proxy(folder, targets, access=access, served=served) as address, ExitStack() as stack:
        clients = [Client(address, HTTP, has_tls=False), Client(address, HTTPS, has_tls=True)][: 1 + bool(served)]
        for client in clients:
            stack.callback(client.close)
        yield clients


def compare(services, result, backends, folder):
    """Return the number of requests that HAProxy passed, and the differences."""
    with run_haproxy(result, backends, folder) as ours:
        requests = itertools.product(ours, HOSTS, (*PATHS, *SPELLINGS), CLIENTS)
        passed = [(way, *rest, got) for way, *rest in requests if isinstance(got := way.get(*rest), str)]
    differences, has_patterns = [], "HostRegexp" in str(services)
    exact_guards = [each.path for app in result.apps.values() for each in app.routes if each.exact and each.is_guarded]
    with run_traefik(services, backends, folder) as theirs:
        for way, host, path, client, backend in passed:
            ways = [each for each in theirs if way.has_tls or not each.has_tls]
            ways.sort(key=lambda each: (each.has_tls != way.has_tls, each.has_tls != (each.server[1] == 443 + SHIFT)))
            usual = SPELLINGS.get(path, path)
            same = {path, usual, *(each for each in exact_guards if each.rstrip("/") == usual.rstrip("/"))}
            if any(each.get(host, spelling, client) == backend for spelling in same for each in ways):
                continue
            answers = {each.get(host, usual, client) for each in ways}
            if has_patterns and any(isinstance(answer, str) for answer in answers):
                continue
            nearby = "/x" if path == "/a;v/x" else {"/ab": "/x", "/a": "/a/", "/a/b": "/a/b/"}.get(usual)
            unguarded = (each for each in ways if each.get(host, usual, client) not in (401, 403, 418))
            if nearby and any(each.get(host, nearby, client) == backend for each in unguarded):
                continue
            differences.append(f"TLS={way.has_tls} {host}{path} of {client}: {backend}, but Traefik gives {answers}")
    return len(passed), differences


def list_silent_losses(services, result, backends, folder):
    """Return the services that Traefik serves, and about which a result without routes says nothing."""
    with run_traefik(services, backends, folder) as theirs:
        requests = itertools.product(theirs, HOSTS, PATHS, CLIENTS[2:3])
        served = {str(way.get(*rest)).split()[0] for way, *rest in requests}
    # A router may lead to the service of another container.
    named = {
        name
        for name in ("one", "two")
        for note in result.notes
        if f"{name}.labels" in note.place
        or any(
            f"service {each!r}" in note.message
            for each in group_options_by_name(services[name]["labels"], "http.services")
        )
        or f"{name}-s" in note.message
    }
    return [f"{name} has neither a route nor a warning" for name in served & {"one", "two"} - named]


def has_shared_route(result):
    keys = [route.key for app in result.apps.values() for route in app.routes]
    return len(set(keys)) < len(keys)


def drop_refused_routers(services):
    """Delete the router that a refusal names, or one of a route that two apps have, until the file can be deployed."""
    while (result := translate(services)).refusals or has_shared_route(result):
        place = result.refusals[0].place if result.refusals else ""
        name, _, router = place.removeprefix("services.").partition(".labels.")
        if not router:
            name, label = next(
                (name, label) for name in ("two", "one") for label in services[name]["labels"] if ".routers." in label
            )
            router = ".".join(label.split(".")[:4])
        labels = {label: text for label, text in services[name]["labels"].items() if not label.startswith(f"{router}.")}
        assert labels != services[name]["labels"], place
        services = {**services, name: {**services[name], "labels": labels}}
    return services


def assert_same_routing(services, backends, folder):
    services = drop_refused_routers(services)
    result = translate(services)
    if any(app.routes for app in result.apps.values()):
        _, differences = compare(services, result, backends, folder)
    else:
        differences = list_silent_losses(services, result, backends, folder)
    labels = [f"{name}: {k}={v}" for name, each in services.items() for k, v in each["labels"].items()]
    shown = [line for line in labels if "http.middlewares." not in line]
    flags = services["proxy"].get("command", ())[len(FLAGS) :]
    assert not differences, "\n".join([*differences[:3], *describe(result), *flags, *shown])


def test_the_comparison_detects_a_lost_access_restriction(backends, tmp_path):
    guarded = compose(secure("r", middlewares="both"))
    count, differences = compare(guarded, translate(guarded), backends, tmp_path)
    assert (count > 0, differences) == (True, [])
    _, differences = compare(guarded, translate(compose(secure("r", middlewares="login"))), backends, tmp_path)
    assert any("403" in each for each in differences)
    assert list_silent_losses(guarded, translate(compose({})), backends, tmp_path)


# Traefik panics at a login without users, and the constraints hide the service that shows its readiness.
@pytest.mark.parametrize("name", [name for name in CASES if name not in ("a login without users", "constraints")])
def test_known_compose_files_route_as_in_traefik(name, backends, tmp_path):
    assert_same_routing(CASES[name][0], backends, tmp_path)


@pytest.mark.parametrize("name", EVERYDAY)
def test_common_middlewares_behave_as_in_traefik(name, backends, tmp_path):
    services, expected = EVERYDAY[name]
    with run_haproxy(translate(services), backends, tmp_path) as ours:
        assert {request: ours[1].follow(request) for request in expected} == expected
    with run_traefik(services, backends, tmp_path) as theirs:
        assert {request: theirs[-1].follow(request) for request in expected} == expected


@pytest.mark.parametrize("seed", SEEDS)
def test_random_compose_files_route_as_in_traefik(seed, backends, tmp_path):
    assert_same_routing(make_random_services(random.Random(seed)), backends, tmp_path)
