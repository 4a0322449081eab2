"""Tests the validation of an app's HTTP routes."""

from typing import Any

import msgspec
import pytest

from consensus.model.app_spec import Port
from consensus.model.http_route import HttpRoute, Redirect, wildcard_of
from tests.consensus.making import spec

WEB = Port(8080, name="http")
METRICS = Port(9090)
DOMAIN = "expected a domain such as shop.example.com or *.example.com, without scheme, port and path, got "


@pytest.mark.parametrize(
    ("given", "domain"),
    [
        ("Shop.Example.COM.", "shop.example.com"),
        ("*.example.com", "*.example.com"),
        ("Müller.de", "xn--mller-kva.de"),
        ("straße.de", "xn--strae-oqa.de"),
        ("localhost", "localhost"),
        ("10.0.0.5", "10.0.0.5"),
    ],
)
def test_domains_are_normalized(given: str, domain: str) -> None:
    route = msgspec.json.decode(msgspec.json.encode({"domain": given, "path": "/api/"}), type=HttpRoute)
    assert route.key == (domain, "/api", False)
    assert not list(route.problems())
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(route), type=HttpRoute) == route


@pytest.mark.parametrize(
    ("route", "problem"),
    [
        ({"domain": "https://a.example"}, ("domain", f"{DOMAIN}'https://a.example'")),
        ({"domain": "a.example:80"}, ("domain", f"{DOMAIN}'a.example:80'")),
        ({"domain": "a.*.example"}, ("domain", f"{DOMAIN}'a.*.example'")),
        ({"domain": "a..example"}, ("domain", f"{DOMAIN}'a..example'")),
        ({"path": "api"}, ("path", "expected a path such as /api, with other characters as %XX, got 'api'")),
        ({"path": "/a b"}, ("path", "expected a path such as /api, with other characters as %XX, got '/a b'")),
        ({"path": '/a"\n'}, ("path", "expected a path such as /api, with other characters as %XX, got '/a\"\\n'")),
        ({"timeout": 0}, ("timeout", "expected more than 0 seconds")),
        ({"max_body": "much"}, ("max_body", "expected a size such as 256M or 1Gi, got 'much'")),
        (
            {"allow_from": ("10.0.0.0/8", "fe80::/10", "home")},
            ("allow_from[2]", "expected a range of addresses such as 10.0.0.0/8, got 'home'"),
        ),
        ({"redirect": "https://www.a.example"}, None),
        (
            {"redirect": "www.a.example"},
            (
                "redirect",
                "expected an address such as https://www.example.com, without a query, got 'www.a.example'",
            ),
        ),
        (
            {"redirect": "https://a.example/shop"},
            ("redirect", "expected another address: https://a.example/shop is led here again"),
        ),
        ({"redirect": "https://a.example/new", "path": "/old"}, None),
        ({"redirect": "https://a.example/shop", "exact": True}, None),
        (
            {"redirect": "https://a.example", "path": "/old", "exact": True},
            ("redirect", "expected another address: https://a.example is led here again"),
        ),
        (
            {"redirect": "https://a.example", "path": "/old"},
            ("redirect", "expected another address: https://a.example is led here again"),
        ),
        (
            {"redirect": "https://b.example/?from=a"},
            (
                "redirect",
                "expected no query, since path and query of the request are appended, or "
                "{to: 'https://b.example/?from=a', keep_path: false}",
            ),
        ),
        ({"redirect": Redirect(to="https://b.example/?from=a#top", keep_path=False, status=301)}, None),
        ({"redirect": Redirect(to="https://a.example", keep_path=False), "path": "/old"}, None),
        (
            {"redirect": Redirect(to="https://a.example/old/new?x=1", keep_path=False), "path": "/old"},
            ("redirect", "expected another address: https://a.example/old/new?x=1 is led here again"),
        ),
        (
            {"redirect": Redirect(to="b.example", keep_path=False)},
            ("redirect.to", "expected an address such as https://www.example.com, got 'b.example'"),
        ),
        (
            {"redirect": Redirect(to="https://b.example/a b", keep_path=False)},
            ("redirect.to", "expected an address such as https://www.example.com, got 'https://b.example/a b'"),
        ),
        (
            {"redirect": Redirect(to="https://b.example", status=304)},
            ("redirect.status", "expected 301, 302, 303, 307 or 308, got 304"),
        ),
        (
            {"redirect": "https://b.example", "sticky": True},
            ("sticky", "expected none with redirect: no replica gets the requests"),
        ),
        ({"port": "http"}, None),
        ({"port": 9090}, None),
        ({"port": 80}, ("port", "expected a tcp port of `ports` (http, 9090), got 80")),
        ({"port": None}, ("port", "required, since there are several tcp ports: http, 9090")),
    ],
)
def test_the_routes_of_an_app_are_validated(route: dict[str, Any], problem: tuple[str, str] | None) -> None:
    given = spec(ports=[WEB, METRICS], routes=[HttpRoute(**{"domain": "a.example", "port": 8080, **_fit(route)})])
    expected = [] if problem is None else [(f"routes[0].{problem[0]}", problem[1])]
    assert list(given.problems()) == expected


def _fit(route: dict[str, Any]) -> dict[str, Any]:
    return {"port": None, **route} if "redirect" in route else route


def test_the_only_tcp_port_is_the_default() -> None:
    route = HttpRoute(domain="a.example")
    given = spec(ports=[Port(53, protocol="udp"), WEB], routes=[route])
    assert not list(given.problems())
    assert given.find_route_port(route) == 8080
    assert list(spec(routes=[route]).problems()) == [
        ("routes[0].port", "expected a tcp port in `ports`: there is none")
    ]


def test_a_path_of_a_domain_has_one_route() -> None:
    routes = [HttpRoute(domain="a.example", path="/api"), HttpRoute(domain="A.example", path="/api/")]
    assert list(spec(ports=[WEB], routes=routes).problems()) == [("routes[1]", "another route has a.example/api, too")]


def test_a_redirect_may_lead_to_another_route_of_its_domain() -> None:
    maintenance = Redirect(to="https://a.example/maintenance", keep_path=False, status=302)
    closed, page = (
        HttpRoute(domain="a.example", redirect=maintenance),
        HttpRoute(domain="a.example", path="/maintenance"),
    )
    assert not list(spec(ports=[WEB], routes=[closed, page]).problems())
    assert [place for place, _ in spec(ports=[WEB], routes=[closed]).problems()] == ["routes[0].redirect"]


def test_a_wildcard_covers_one_subdomain_level() -> None:
    assert wildcard_of("shop.example.com") == "*.example.com"
