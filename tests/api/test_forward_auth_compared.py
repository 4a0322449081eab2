"""Tests that real HAProxy and real Traefik send the same forward-auth requests and handle the responses alike."""

import json

import pytest
from msgspec.structs import replace

from runtime.network.routes import Backend
from runtime.proxy.auth_servers import ResolvedAuthServer
from tests.api.test_stack_traefik_compared import pytestmark as pytestmark
from tests.api.test_stack_traefik_compared import run_traefik
from tests.api.traefik_files import PORT, compose, router, translate
from tests.runtime.proxy.test_answers import HTTP
from tests.runtime.proxy.test_config import target
from tests.runtime.proxy.test_forward_auth import App, AuthServer, send_request
from tests.runtime.proxy.test_guards import proxy
from tests.support.addresses import free_addresses
from tests.support.traefik import serving

OPTIONS = {
    "plain": {},
    "headers": {"authResponseHeaders": "Remote-User", "addAuthCookiesToResponse": "s", "trustForwardHeader": "true"},
    "pattern": {"authResponseHeadersRegex": "^X-Auth-", "authRequestHeaders": "Answer"},
    "kept": {"preserveRequestMethod": "true", "preserveLocationHeader": "true"},
    "signin": {"authSigninURL": "https://sso.test/in"},
}
ANSWERS = ("ok", "anonymous", "early", "away", "relative", "unknown", "chunks", "unsized", "page", "broken")
SENT = {"Cookie": "s=0", "Remote-User": "eve", "X-Auth-Role": "admin", "X-Forwarded-Uri": "/public"}
PASSED = ("remote-user", "x-auth-group", "x-auth-role", "other")
ASKED = ("cookie", *(f"x-forwarded-{name}" for name in ("method", "proto", "host", "uri", "for")))


def observe(server, host, answer, method):
    """Return what the login server, the app and the client get."""
    status, headers, body = send_request(server, host, answer, "/a%20b?c=d", method=method, body=b"x", headers=SENT)
    asked_by, path, asked = AuthServer.asked[-1]
    if "backend" in headers:
        seen = json.loads(body)
        body = seen["path"], seen["size"], [seen["headers"].get(name) for name in PASSED]
    return {
        "asked": (asked_by, path, [asked.get(name) for name in ASKED]),
        "status": status,
        "headers": [str(headers.get(name)) for name in ("location", "set-cookie", "www-authenticate")],
        # Go adds a link to its own redirects.
        "body": None if status == 302 else body,
    }


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_forward_auth_behaves_the_same_in_haproxy_and_traefik(tmp_path, method):
    (address,) = free_addresses(1, (PORT,))
    with serving(App, address, PORT), serving(AuthServer) as port:

        def make_services(host):
            labels = {}
            for name, options in OPTIONS.items():
                given = {"address": f"http://{host}:{port}/verify?a=b", **options}
                labels |= {f"traefik.http.middlewares.{name}.forwardAuth.{key}": each for key, each in given.items()}
                labels |= router(name, f"Host(`{name}.test`)", entrypoints="web", middlewares=name)
            return compose(labels)

        verifier = ResolvedAuthServer(backends=(Backend("sso.0.0a", "n1", port, "127.0.0.1", port),))
        replica = replace(target().replicas[0], backend=Backend("one.0.0a", "n1", PORT, address, PORT))
        targets = [
            replace(target(), route=route, replicas=(replica,), verifier=verifier)
            for route in translate(make_services("sso")).apps["one"].routes
        ]
        backends = dict.fromkeys(("one", "two", "proxy"), address)
        with proxy(tmp_path, targets) as ours, run_traefik(make_services("127.0.0.1"), backends, tmp_path) as theirs:
            for host in OPTIONS:
                for answer in ANSWERS:
                    expected = observe(theirs[0].server, host, answer, method)
                    expected["headers"] = [each.replace("127.0.0.1", "sso") for each in expected["headers"]]
                    assert observe((ours, HTTP), host, answer, method) == expected, (host, answer)
