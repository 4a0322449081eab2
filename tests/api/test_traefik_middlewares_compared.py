"""Tests that translated middlewares behave in real HAProxy as they do in real Traefik.

Each chain has a domain of its own, so one pair of proxies serves all: every middleware alone, and random chains.
"""

import base64
import http.client
import json
import random
import socket

import pytest

from tests.api.test_stack_traefik_compared import pytestmark, run_haproxy, run_traefik
from tests.api.traefik_files import ANN, PORT, compose, define, secure, translate
from tests.support import traefik
from tests.support.addresses import free_addresses

__all__ = ["pytestmark"]
ORIGIN = "https://app.test"


def make_rewrite_options(regex, replacement):
    return {"replacepathregex_regex": regex, "replacepathregex_replacement": replacement}


def make_redirect_options(regex, replacement):
    return {"redirectregex_regex": regex, "redirectregex_replacement": replacement}


MIDDLEWARES = {
    "add": {"addprefix_prefix": "/admin"},
    "add-bare": {"addprefix_prefix": "my files"},
    "replace": {"replacepath_path": "/index.html"},
    "move": make_rewrite_options("^/api/(.*)", "/v2/$1"),
    "move-bare": make_rewrite_options("^/api/?(.*)$", "/${1}"),
    "move-all": make_rewrite_options("^/api(/|$)(.*)", "/$2"),
    "root": make_rewrite_options("^/$", "/api/welcome"),
    "calendar": make_rewrite_options("^/.well-known/ca(l|rd)dav", "/remote.php/dav/"),
    "block": make_rewrite_options("^/(.*)(users|app)(.*)$", "/offline.html"),
    "named": make_rewrite_options(r"^/api/(?P<kind>[a-z]+)/(\d{1,3})$", "/${2}/${kind}$1x"),
    "repeated": make_rewrite_options("(?i)/API", "/x"),
    "whole": make_rewrite_options("(.*)", "/all$1"),
    "slash": make_rewrite_options("/?$", "/"),
    "strip": {"stripprefix_prefixes": "/api"},
    "strip-literal": {"stripprefixregex_regex": "^/api"},
    "strip-pattern": {"stripprefixregex_regex": "/[a-z]+/[a-z]+/"},
    "folder": make_redirect_options(r"(^.*\/app$)", "$1/"),
    "index": make_redirect_options("https?://([^/]*)(/.well-known[^#]*)", "https://${1}/index.php${2}"),
    "blog": make_redirect_options("^https://[^/]+/api/(.+?)/(.*)", "https://blog.test/$2?from=$1"),
    "set": {
        "headers_customrequestheaders_X__Team": "50% 'off' \"now\" #1 %[src] \\ ü",
        "headers_customresponseheaders_X__Own": "%[src] 'a' #b",
    },
    "unset": {"headers_customrequestheaders_X__Team": "", "headers_customresponseheaders_X__Own": ""},
    "host": {"headers_customrequestheaders_Host": "inner.test"},
    "secure": {
        "headers_framedeny": "true",
        "headers_contenttypenosniff": "true",
        "headers_browserxssfilter": "true",
        "headers_referrerpolicy": "same-origin",
        "headers_permissionspolicy": "camera=(), geolocation=()",
        "headers_contentsecuritypolicy": "default-src 'self'; img-src *",
        "headers_stsseconds": "600",
        "headers_stsincludesubdomains": "true",
        "headers_stspreload": "true",
    },
    "frames": {
        "headers_framedeny": "true",
        "headers_customframeoptionsvalue": "SAMEORIGIN",
        "headers_referrerpolicy": "origin",
        "headers_customresponseheaders_Referrer__Policy": "no-referrer",
        "headers_stsseconds": "60",
    },
    "cors": {
        "headers_accesscontrolalloworiginlist": f"https://other.test, {ORIGIN}",
        "headers_accesscontrolallowmethods": "GET, PUT",
        "headers_accesscontrolallowheaders": "Authorization,X-Team",
        "headers_accesscontrolallowcredentials": "true",
        "headers_accesscontrolexposeheaders": "X-Own",
        "headers_accesscontrolmaxage": "100",
        "headers_addvaryheader": "true",
    },
    "public": {
        "headers_accesscontrolalloworiginlist": "*",
        "headers_accesscontrolmaxage": "5",
        "headers_addvaryheader": "true",
    },
    "login": {"basicauth_users": ANN},
    "user": {"basicauth_users": ANN, "basicauth_removeheader": "true", "basicauth_headerfield": "X-User"},
}
PATHS = (
    "/", "/?q=1", "/app", "/api", "/api/", "/api/users/12?q=%2F", "/api/a%20b/c+d", "/x/api/y/API",
    "/.well-known/caldav", "/.well-known/webfinger?resource=a",
)  # fmt: skip
LOGIN = {"Authorization": f"Basic {base64.b64encode(b'ann:secret').decode()}"}
REQUESTS = (
    *(("GET", path, LOGIN) for path in PATHS),
    ("GET", "/x", {}),
    ("GET", "/x", {**LOGIN, "Origin": ORIGIN, "X-Team": "forged", "X-User": "forged"}),
    ("GET", "/x", {**LOGIN, "Origin": f"{ORIGIN}.evil.test"}),
    ("OPTIONS", "/x", {**LOGIN, "Origin": ORIGIN}),
    ("OPTIONS", "/x", {"Origin": ORIGIN, "Access-Control-Request-Method": "PUT"}),
    ("OPTIONS", "/x", {"Origin": "https://evil.test", "Access-Control-Request-Method": "PUT"}),
)
SPELLINGS = (("GET", "/x/%75sers", LOGIN), ("GET", "/x//users", LOGIN))
"""Routes without patterns do not normalise these paths."""
_OF_PREFLIGHTS = ("access-control-allow-", "access-control-max-age")
_OF_THE_CONNECTION = {"date", "server", "content-length", "content-type", "alt-svc"}


class Echo(traefik.QuietHandler):
    def do_GET(self):
        seen = {name: self.headers.get_all(name) for name in ("Host", "X-Team", "X-User", "Authorization")}
        self.answer(200, Seen=json.dumps([self.path, seen]), **{"X-Own": "app", "X-Frame-Options": "app"})

    do_OPTIONS = do_GET


def observe(client, host, requests):
    """Yield what a client can tell about each response."""
    connection = http.client.HTTPConnection(*client.server)
    plain = socket.create_connection(client.server, 60)
    with client.context.wrap_socket(plain, server_hostname=host) as connection.sock:
        for method, path, headers in requests:
            connection.request(method, path, headers={"Host": host, **headers})
            response = connection.getresponse()
            response.read()
            found = {name.lower(): response.headers.get_all(name) for name in response.headers}
            found = {name: values for name, values in found.items() if name not in _OF_THE_CONNECTION}
            if response.status != 200:
                # Routes add their headers to their own responses, too. Their redirects keep the method.
                yield {302: 307}.get(response.status, response.status), found.get("location")
            elif "seen" in found:
                yield 200, found
            else:
                yield 200, {name: values for name, values in found.items() if name.startswith(_OF_PREFLIGHTS)}


@pytest.fixture(scope="module")
def backends():
    (address,) = free_addresses(1, (PORT,))
    with traefik.serving(Echo, address, PORT):
        yield dict.fromkeys(("one", "two", "proxy"), address)


def test_middleware_chains_behave_as_in_traefik(backends, tmp_path):
    generator = random.Random(0)
    chains = [[name] for name in MIDDLEWARES]
    chains += [generator.sample(list(MIDDLEWARES), generator.randint(2, 4)) for _ in range(300)]
    labels = {}
    for name, options in MIDDLEWARES.items():
        labels |= define(f"m-{name}", **options)
    for i, chain in enumerate(chains):
        labels |= secure(f"r{i}", f"Host(`r{i}.test`)", middlewares=",".join(f"m-{name}" for name in chain))
    services = compose(labels)
    result = translate(services)
    warned = {
        note.place.rpartition(".")[2] for note in result.notes if note.message.startswith(("ignored", "no route"))
    }
    compared = [i for i in range(len(chains)) if f"r{i}" not in warned]
    assert compared[: len(MIDDLEWARES)] == list(range(len(MIDDLEWARES)))
    assert len(compared) > 0.75 * len(chains)
    differences, with_patterns = [], {each.domain for each in result.apps["one"].routes if each.rewrites}
    with run_haproxy(result, backends, tmp_path) as ours, run_traefik(services, backends, tmp_path) as theirs:
        for i in compared:
            requests = REQUESTS + SPELLINGS * (f"r{i}.test" in with_patterns)
            if len(chains[i]) > 1 and not {"strip", "strip-literal"}.isdisjoint(chains[i]):
                # Traefik's next middleware gets an empty path, and a rewrite gets `/`, as both do for `/api/`.
                requests = [each for each in requests if each[1] != "/api"]
            results = (list(observe(client, f"r{i}.test", requests)) for client in (ours[1], theirs[-1]))
            for request, own, other in zip(requests, *results, strict=True):
                if own != other:
                    differences.append(f"{chains[i]} {request[:2]}: {own}, but Traefik gives {other}")
    assert not differences, "\n".join(differences)


def test_a_rate_limit_admits_the_same_burst(backends, tmp_path):
    limit = define(ratelimit_average="2", ratelimit_period="1h", ratelimit_burst="5")
    services = compose(secure("r", middlewares="m") | limit)
    with (
        run_haproxy(translate(services), backends, tmp_path) as ours,
        run_traefik(services, backends, tmp_path) as theirs,
    ):
        for client in (ours[1], theirs[-1]):
            assert [status for status, _ in observe(client, "a.test", REQUESTS[:7])] == [200] * 5 + [429] * 2
