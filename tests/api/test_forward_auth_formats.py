"""Tests the translation of Traefik's `forwardAuth` and ingress-nginx's `auth-url`, as auth servers document them."""

import pytest

from consensus.model.forward_auth import ForwardAuth
from consensus.model.http_route import HttpRoute
from consensus.model.route_login import RouteLogin
from tests.api.test_ingress_annotations import apply
from tests.api.test_kubernetes_ingress import NGINX
from tests.api.test_stack_routes import MIDDLEWARES, PORT, RULE, routes, translate_services

AUTHELIA = "http://authelia:9091/api/authz/forward-auth"
BACK = "rd=$scheme://$http_host$escaped_request_uri"


def translate_labels(middlewares="sso@docker", **options):
    own = {f"traefik.http.middlewares.sso.forwardAuth.{name}": value for name, value in options.items()}
    others = {
        "traefik.http.middlewares.other.forwardauth.address": "http://other",
        "traefik.http.middlewares.strip.stripprefix.prefixes": "/a",
    }
    return routes({RULE: "Host(`a.example`)", PORT: "80", MIDDLEWARES: middlewares, **own, **others})


def make_annotations(**annotations):
    return {NGINX + name.replace("_", "-"): value for name, value in annotations.items()}


def list_auths(result):
    assert not result.refusals
    return [route.forward_auth for app in result.apps.values() for route in app.routes]


@pytest.mark.parametrize(
    ("options", "fields"),
    [
        (
            {"trustForwardHeader": "true", "authResponseHeaders": "Remote-User, Remote-Groups"},
            {"response_headers": ("Remote-User", "Remote-Groups")},
        ),
        ({"authResponseHeadersRegex": "^X-authentik-"}, {"response_headers": ("X-authentik-*",)}),
        ({"authRequestHeaders": "Cookie", "forwardBody": "false"}, {"request_headers": ("Cookie",)}),
        ({"addAuthCookiesToResponse": "a,b"}, {"cookies": ("a", "b")}),
        ({"authSigninURL": "https://auth.example/"}, {"signin": "https://auth.example/"}),
        ({"preserveRequestMethod": "true"}, {"method": "original"}),
        ({"preserveLocationHeader": "true"}, {"keep_location": True}),
    ],
)
def test_options_of_the_middleware_become_fields(options, fields):
    (route,), notes = translate_labels(address=AUTHELIA, **options)
    assert (route.forward_auth, notes) == (ForwardAuth(url=AUTHELIA, **fields), [])


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"forwardBody": "true"}, "`forwardauth.forwardbody` of middleware 'sso@docker' is not supported"),
        ({"tls.cert": "/cert.pem"}, "`forwardauth.tls.cert` of middleware"),
        ({"newOption": "x"}, "`forwardauth.newoption` of middleware"),
        ({"authResponseHeadersRegex": "User$"}, "expected an `authResponseHeadersRegex` such as"),
        ({"address": "http://192.0.2.1:9091"}, "expected the name of a service or a domain"),
        ({"address": ""}, "url: expected an address"),
        ({"middlewares": "sso,other"}, "asks for a second login"),
        ({"middlewares": "strip,sso"}, "name it before `stripPrefix`"),
    ],
)
def test_a_router_gets_no_route_if_its_auth_server_would_decide_differently(options, reason):
    found, (note,) = translate_labels(**{"address": AUTHELIA, **options})
    assert not found
    assert reason in note


def test_a_server_that_may_be_outside_of_the_cluster_gets_a_warning():
    caveat = "answers 503 unless sso.example.com is a service or a domain of this cluster"
    assert caveat in translate_labels(address="https://sso.example.com/verify")[1][0]
    assert caveat in str(apply(make_annotations(auth_url="https://sso.example.com/verify")).notes)


def test_a_compose_file_can_have_the_field_itself():
    route = {"domain": "a.example", "port": "80", "login": {"forward": {"url": AUTHELIA, "keep_location": "true"}}}
    apps, _ = translate_services({"web": {"image": "web", "x-hivemind": {"routes": [route]}}})
    assert apps["web"].routes[0].forward_auth == ForwardAuth(url=AUTHELIA, keep_location=True)


@pytest.mark.parametrize(
    ("annotations", "fields"),
    [
        ({"auth_signin": "https://$host/oauth2/start?rd=$escaped_request_uri"}, {}),
        ({"auth_signin": "https://auth.example"}, {"signin": f"https://auth.example?{BACK}"}),
        ({"auth_signin": "https://a.example?rm=1"}, {"signin": f"https://a.example?rm=1&{BACK}"}),
        (
            {"auth_signin": "https://a.example?rm=$request_method"},
            {"signin": f"https://a.example?rm=$request_method&{BACK}"},
        ),
        ({"auth_signin": "/in", "auth_signin_redirect_param": "to"}, {"signin": f"/in?to{BACK[2:]}"}),
        ({"auth_signin": "$pass_access_scheme://$best_http_host/?rd=1"}, {"signin": "$scheme://$http_host/?rd=1"}),
        ({"auth_method": "POST", "auth_response_headers": "A,B"}, {"method": "POST", "response_headers": ("A", "B")}),
        ({"auth_snippet": "proxy_set_header X-Forwarded-Host $http_host;\n"}, {}),
    ],
)
def test_annotations_become_fields(annotations, fields):
    url = "https://$host/oauth2/auth"
    expected = {"url": url, "style": "nginx", "cookies": ("*",), "signin": annotations.get("auth_signin"), **fields}
    assert list_auths(apply(make_annotations(auth_url=url, **annotations))) == [ForwardAuth(**expected)]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("auth_url", "http://sso/$request_uri"),
        ("auth_snippet", "proxy_set_header X-Role admin;"),
        ("auth_method", "PUT"),
        ("auth_signin", "https://a.example/?u=$cookie_user"),
        ("auth_response_headers", "Content-Length"),
        ("auth_proxy_set_headers", "headers"),
    ],
)
def test_annotations_without_a_counterpart_are_refused_by_name(name, value):
    (note,) = apply(make_annotations(**{"auth_url": AUTHELIA, name: value})).refusals
    assert note.place == f"Ingress i0.annotations.{NGINX}{name.replace('_', '-')}"


def test_of_two_ingresses_with_one_path_the_restricted_one_wins():
    (auth,) = list_auths(apply({}, make_annotations(auth_url=AUTHELIA), {}))
    assert auth is not None


@pytest.mark.parametrize(
    ("fields", "place"),
    [
        *(({"url": url}, "url") for url in ("sso", "ftp://sso", "http://u:p@sso", "http://sso:0", "http://sso/a b")),
        *(({"url": url}, "url") for url in ("http://sso/\n", "http://localhost", "http://[::1]", "http://2130706433")),
        ({"response_headers": ("*",)}, "response_headers[0]"),
        ({"request_headers": ("a", "b: c")}, "request_headers[1]"),
        ({"cookies": ("a=b",)}, "cookies[0]"),
        *(({"signin": url}, "signin") for url in ("", "//other", "https://a\r\nb: c", "https://a/$")),
    ],
)
def test_invalid_fields_are_reported(fields, place):
    route = HttpRoute(domain="a.example", login=RouteLogin(forward=ForwardAuth(**{"url": AUTHELIA, **fields})))
    assert [name for name, _ in route.problems()] == [f"login.forward.{place}"]


def test_groups_are_refused_together_with_an_external_auth_server():
    assert [name for name, _ in RouteLogin(groups=("staff",), forward=ForwardAuth(url=AUTHELIA)).problems()] == [
        "groups"
    ]
