"""Tests route headers, CORS, rate limits, redirects and rewrites, with the real HAProxy."""

import http.client
import json
from contextlib import closing

import msgspec
import pytest

from consensus.model.http_route import HttpRoute
from runtime.proxy.config import BasicAuthAccess
from runtime.proxy.htpasswd import parse_users
from tests.runtime.proxy.test_answers import _USERS, HTTP
from tests.runtime.proxy.test_config import compiled, target
from tests.runtime.proxy.test_guards import proxy
from tests.support.traefik import QuietHandler, serving
from tests.support.waiting import wait_until

ODD = "50% 'off' \"now\" #1 %[src] ${HOME} \\ if FALSE"
ORIGIN = "https://app.test"
LOGIN = {"Authorization": "Basic YW5uOnNlY3JldA=="}
PREFLIGHT = {"Origin": ORIGIN, "Access-Control-Request-Method": "PUT"}
CORS = {"origins": ["-f", ORIGIN], "methods": ["GET", "PUT"], "credentials": True, "max_age": "1m"}
ROUTES = {
    "headers": {
        "basic_auth": "users",
        "headers": {
            "request": {"X-Team": ODD, "Authorization": "", "Host": "inner.test"},
            "response": {"X-Note": ODD, "X-Own": "", "Strict-Transport-Security": "max-age=9"},
            "user": "X-User",
        },
    },
    "cors": {"basic_auth": "users", "cors": CORS},
    "closed-cors": {"basic_auth": "users", "cors": {**CORS, "anonymous_preflight": False}},
    "limited": {"basic_auth": "users", "rate_limit": {"requests": 1, "period": "1h", "burst": 3}},
    "refilled": {"rate_limit": {"requests": 5, "burst": 1}},
    "confined": {
        "path": "/app",
        "strip_path": True,
        "rewrites": [{"pattern": "^/secret.*", "to": "/denied"}, {"pattern": "^/", "to": "/public/"}],
    },
    "masked": {"path": "/a.b", "rewrites": [{"pattern": r"^/a\.b/.*", "to": "/public"}]},
    "escaped": {"path": "/%7Ecaf%c3%a9", "rewrites": [{"pattern": ".*/x", "to": "/public"}]},
    "escaped-strip": {"path": "/%7Eann", "strip_path": True, "rewrites": [{"pattern": "^/x", "to": "/public"}]},
    "joined": {"rewrites": [{"pattern": r"^/x([^,)\]]*),(#|\\)?", "to": "/public/$1"}]},
    "whole": {"rewrites": [{"pattern": "(.*)", "to": "/all$1"}]},
    "moved": {"redirects": [{"pattern": r"^http://[^/]+/blog/(\d+)", "to": "https://b.test/${1}0", "status": 302}]},
    "costly": {"rewrites": [{"pattern": "^/(a+)+b|^/.*c", "to": "/denied"}]},
}


def make_target(name, fields, ports=(8080,)):
    route = msgspec.convert({"domain": f"{name}.test", "tls": "off", **fields}, HttpRoute)
    return target(ports=ports, **msgspec.structs.asdict(route))


class Echo(QuietHandler):
    def do_GET(self):
        seen = {"path": self.path, **{name.lower(): value for name, value in self.headers.items()}}
        self.answer(200, json.dumps(seen).encode(), **{"X-Own": "app", "Vary": "Accept"})


@pytest.fixture(scope="module")
def send_request(tmp_path_factory):
    """Returns the status and the headers of the response, and what the replica has seen."""

    def send(name, path="/", headers=None, *, method="GET", source="127.0.0.1"):
        with closing(http.client.HTTPConnection(address, HTTP, source_address=(source, 0))) as connection:
            connection.request(method, path, headers={"Host": f"{name}.test", **(headers or {})})
            response = connection.getresponse()
            body = response.read()
        return response.status, response.headers, json.loads(body) if body.startswith(b"{") else None

    with serving(Echo) as port:
        targets = [make_target(name, fields, (port,)) for name, fields in ROUTES.items()]
        assert not [problem for each in targets for problem in each.route.problems()]
        access = {each.name: BasicAuthAccess(parse_users(_USERS)) for each in targets if each.route.basic_auth}
        with proxy(tmp_path_factory.mktemp("proxy"), targets, access=access) as address:
            yield send


@pytest.mark.haproxy
def test_header_values_are_escaped_and_cannot_be_forged(send_request):
    forged = dict.fromkeys(("X-Team", "X_Team", "x-user", "X_USER"), "forged")
    status, headers, seen = send_request("headers", headers=LOGIN | forged)
    assert (status, seen["x-team"], seen["x-user"], seen["host"]) == (200, ODD, "ann", "inner.test")
    assert "forged" not in seen.values()
    assert "authorization" not in seen
    assert (headers["X-Note"], headers["X-Own"], headers["Strict-Transport-Security"]) == (ODD, None, None)
    status, headers, _ = send_request("headers")
    assert (status, headers["X-Note"]) == (401, ODD)


@pytest.mark.haproxy
def test_cors_admits_only_its_origins(send_request):
    status, headers, seen = send_request("cors", headers=PREFLIGHT, method="OPTIONS")
    assert (status, seen) == (200, None)
    names = ("Allow-Origin", "Allow-Methods", "Allow-Credentials", "Max-Age")
    assert [headers[f"Access-Control-{name}"] for name in names] == [ORIGIN, "GET,PUT", "true", "60"]
    assert send_request("closed-cors", headers=PREFLIGHT, method="OPTIONS")[0] == 401
    assert send_request("cors", headers=PREFLIGHT)[0] == 401
    for origin, allowed in ((ORIGIN, ORIGIN), (f"{ORIGIN}.evil.test", None), (f"https://evil.test, {ORIGIN}", None)):
        _, headers, _ = send_request("cors", headers=LOGIN | {"Origin": origin})
        assert (headers["Access-Control-Allow-Origin"], headers.get_all("Vary")) == (allowed, ["Accept", "Origin"])


@pytest.mark.haproxy
def test_rate_limits_are_per_client_and_count_wrong_passwords(send_request):
    assert [send_request("limited", headers=headers)[0] for headers in (LOGIN, {}, LOGIN, LOGIN)] == [
        200,
        401,
        200,
        429,
    ]
    assert send_request("limited")[1]["Retry-After"] == "3600"
    assert send_request("limited", headers=LOGIN, source="127.0.0.2")[0] == 200


@pytest.mark.haproxy
def test_rate_limited_requests_consume_no_tokens(send_request):
    for status in (429, 200, 429, 200):
        wait_until(lambda status=status: any(send_request("refilled")[0] == status for _ in range(20)), 60)


@pytest.mark.haproxy
@pytest.mark.parametrize(
    ("name", "path", "expected"),
    [
        ("confined", "/app/a%20b+c%2Fd/100%?q=/secret", "/public/a%20b+c%2Fd/100%?q=/secret"),
        ("confined", "/app", "/public/"),
        *(("confined", f"/app/{each}", "/public/denied") for each in ("secret", "%73ecre%74", "/secret")),
        *(("confined", f"/app/{each}x", 400) for each in ("../", "%2e%2E/", "..%2f", "..;/", "..\\")),
        *(("masked", each, "/public") for each in ("/a.b/x", "//%61.b/x", "/a.b/x%2Fy")),
        *(("masked", each, 400) for each in ("/a.b%2Fx", "/a.b%2fx", "/%2Fa.b/x")),
        *(("escaped", each, "/public") for each in ("/~caf%C3%A9/x", "/%7ecaf%c3%a9/x")),
        ("escaped", "/~caf%C3%A9%2Fx", 400),
        *(("escaped-strip", each, "/public") for each in ("/%7Eann/x", "/~ann/x")),
        ("whole", "/a", "/all/a"),
        ("joined", "/xa,b", "/public/ab"),
        ("joined", "/x.,./y", 400),
        ("joined", "/" + "x" * 9000, 414),
        ("costly", "/aaac", "/denied"),
        ("costly", "/" + "a" * 60 + "c", 414),
        ("costly", "/" + "d" * 8000, "/" + "d" * 8000),
    ],
    ids=lambda value: str(value)[:30],
)
def test_no_path_encoding_bypasses_a_rewrite(send_request, name, path, expected):
    status, _, seen = send_request(name, path)
    assert (seen["path"] if seen else status) == expected


@pytest.mark.haproxy
def test_only_matching_urls_are_redirected(send_request):
    for path in ("/blog/12?q=1", "//%62log/12?q=1"):
        status, headers, _ = send_request("moved", path)
        assert (status, headers["Location"]) == (302, "https://b.test/120?q=1")
    assert send_request("moved", "/blog/new")[2]["path"] == "/blog/new"


@pytest.mark.parametrize(
    ("fields", "place"),
    [
        ({"headers": {"request": {"A b": "c"}}}, "headers.request"),
        ({"headers": {"request": {"Transfer_Encoding": "chunked"}}}, "headers.request"),
        ({"headers": {"request": {"Host": ""}}}, "headers.request"),
        ({"headers": {"request": {"A": "1", "a": "2"}}}, "headers.request"),
        ({"headers": {"response": {"A": "b\r\nC: d"}}}, "headers.response"),
        ({"headers": {"response": {"A": "b" * 20_000}}}, "headers.response"),
        ({"headers": {"user": "X-User"}}, "headers.user"),
        ({"cors": {"origins": ["https://a.test, https://b.test"]}}, "cors.origins[0]"),
        ({"cors": {"max_age": "long"}}, "cors.max_age"),
        ({"rate_limit": {"requests": 1, "period": "0s"}}, "rate_limit.period"),
        ({"rate_limit": {"requests": 1, "period": "1d", "burst": 99}}, "rate_limit.period"),
        *(
            ({"rewrites": [{"pattern": pattern, "to": "/"}]}, "rewrites[0].pattern")
            for pattern in (
                "a'",
                "a b",
                "(",
                "a)(",
                "(?=a)",
                r"(a)\1",
                "a*+",
                "(*ACCEPT)",
                "(a){99}",
                "[b-a]",
                "()" * 10,
            )
        ),
        *(
            ({"rewrites": [{"pattern": "(a)", "to": to}]}, "rewrites[0].to")
            for to in ("$2", "'", "/?a", "\\", "$1" * 7)
        ),
        ({"redirects": [{"pattern": "a", "to": "b", "status": 200}]}, "redirects[0].status"),
    ],
)
def test_invalid_settings_are_reported_and_never_reach_the_configuration(fields, place):
    wrong = make_target("wrong", fields)
    assert [name for name, _ in wrong.route.problems()] == [place]
    assert [each.problem.partition(":")[0] for each in compiled(wrong).left_out] == [place]
