"""Tests the translation of Ingresses into app routes, and of their TLS secrets into certificates."""

import base64
from typing import Any

import pytest
import yaml
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.formats.kubernetes.manifests import translate_manifests
from consensus.model.http_route import HttpRoute, Redirect
from tests.api.conftest import NOW_S, World
from tests.hivemind.certificates.making import make_certificate

NGINX = "nginx.ingress.kubernetes.io/"
APPS = """
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {template: {metadata: {labels: {app: web}},
  spec: {containers: [{name: web, image: web, ports: [{name: http, containerPort: 8080}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web},
  ports: [{name: www, port: 80, targetPort: http}, {name: metrics, port: 9090}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: other}, spec: {selector: {app: other}, ports: [{port: 80}]}}
---
"""
RULE = """{host: a.example, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}"""


def translate_ingress(ingress: str, **annotations: str) -> DesiredObjects:
    documents = list(yaml.safe_load_all(APPS + ingress))
    documents[-1] |= {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress"}
    named = {f"{NGINX}{name.replace('_', '-')}": value for name, value in annotations.items()}
    documents[-1]["metadata"] = {"name": "i", "annotations": named}
    return translate_manifests(documents, "shop")


def translate_routes(ingress: str, **annotations: str) -> list[HttpRoute]:
    result = translate_ingress(ingress, **annotations)
    assert not result.refusals
    return result.apps["web"].routes


@pytest.mark.parametrize(
    ("controller", "path", "kind", "timeout", "is_noted"),
    [
        ("nginx", "/api", "Prefix", "60s", False),
        ("nginx", "/api", "ImplementationSpecific", "60s", True),
        ("nginx", "/api(/|$)(.*)", "ImplementationSpecific", "60s", False),
        ("traefik", "/api", "Prefix", "24d", True),
        ("traefik", "/api/", "Prefix", "24d", False),
    ],
)
def test_controller_limits_and_path_prefixes_are_translated(
    controller: str, path: str, kind: str, timeout: str, is_noted: bool
) -> None:
    rule = RULE.replace("path: /, pathType: Prefix", f"path: '{path}', pathType: {kind}")
    result = translate_ingress(f"spec: {{ingressClassName: {controller}, rules: [{rule}]}}")
    assert [each.timeout for each in result.apps["web"].routes] == [timeout]
    assert any("but not /apiv2" in note.message for note in result.notes) == is_noted


def test_rules_become_routes_of_the_app_behind_the_service() -> None:
    ingress = """
    spec:
      ingressClassName: nginx
      tls: [{hosts: [a.example], secretName: a-tls}]
      rules:
      - host: a.example
        http:
          paths:
          - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: www}}}}
          - {path: /metrics/, pathType: Prefix, backend: {service: {name: web, port: {number: 9090}}}}
          - {path: /metrics, pathType: Prefix, backend: {service: {name: web, port: {number: 9090}}}}
          - {path: /, pathType: Exact, backend: {service: {name: web, port: {number: 9090}}}}
      - host: b.example
        http: {paths: [{pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}]}
    """
    assert translate_routes(ingress) == [
        HttpRoute(domain="a.example", port=8080),
        HttpRoute(domain="a.example", path="/metrics", port=9090),
        HttpRoute(domain="a.example", exact=True, port=9090),
        HttpRoute(domain="b.example", port=8080, tls="off"),
    ]


@pytest.mark.parametrize(
    ("annotations", "fields"),
    [
        ({"force_ssl_redirect": "true"}, {"tls": "auto"}),
        ({"proxy_body_size": "8m", "proxy_read_timeout": "3600"}, {"max_body": "8m", "timeout": "3600"}),
        ({"affinity": "cookie", "session_cookie_name": "s"}, {"sticky": True}),
        ({"whitelist_source_range": "10.0.0.0/8, ::1/128"}, {"allow_from": ("10.0.0.0/8", "::1/128")}),
        ({"ssl_passthrough": "true"}, {"scheme": "https"}),
        ({"backend_protocol": "GRPC"}, {"scheme": "h2c"}),
        ({"auth_type": "basic", "auth_secret": "staff", "auth_realm": "x"}, {"basic_auth": "staff.auth"}),
    ],
)
def test_annotations_of_nginx_become_settings(annotations: dict[str, str], fields: dict[str, Any]) -> None:
    plain = {"domain": "a.example", "port": 8080, "tls": "off"}
    assert translate_routes(f"spec: {{rules: [{RULE}]}}", **annotations) == [HttpRoute(**{**plain, **fields})]


def test_server_aliases_and_www_redirects_become_routes() -> None:
    found = translate_routes(
        f"spec: {{rules: [{RULE}], tls: [{{}}]}}", server_alias="b.example", from_to_www_redirect="true"
    )
    assert found == [
        HttpRoute(domain="a.example", port=8080),
        HttpRoute(domain="b.example", port=8080),
        HttpRoute(domain="www.a.example", redirect="https://a.example"),
    ]


def test_app_root_redirects_only_the_root_path() -> None:
    assert translate_routes(f"spec: {{rules: [{RULE}]}}", app_root="/login") == [
        HttpRoute(domain="a.example", port=8080, tls="off"),
        HttpRoute(
            domain="a.example",
            exact=True,
            tls="off",
            redirect=Redirect(to="http://a.example/login", status=302, keep_path=False),
        ),
    ]


@pytest.mark.parametrize(
    ("annotations", "redirect"),
    [
        ({"permanent_redirect": "https://b.example/x?y=1"}, Redirect(to="https://b.example/x?y=1", status=301)),
        (
            {"permanent_redirect": "https://b.example", "permanent_redirect_code": "308"},
            Redirect(to="https://b.example"),
        ),
        ({"temporal_redirect": "https://b.example"}, Redirect(to="https://b.example", status=302)),
        (
            {
                "temporal_redirect": "https://b.example",
                "temporal_redirect_code": "307",
                "permanent_redirect": "https://c.example",
                "rewrite_target": "/$2",
                "proxy_read_timeout": "3600",
                "affinity": "cookie",
            },
            Redirect(to="https://b.example", status=307),
        ),
    ],
)
def test_redirect_annotations_send_all_requests_to_one_url(annotations: dict[str, str], redirect: Redirect) -> None:
    rule = RULE.replace("path: /,", "path: /old,")
    assert translate_routes(f"spec: {{rules: [{rule}]}}", **annotations) == [
        HttpRoute(domain="a.example", path="/old", tls="off", redirect=replace(redirect, keep_path=False))
    ]


def test_a_redirect_keeps_the_path_by_a_variable() -> None:
    (route,) = translate_routes(f"spec: {{rules: [{RULE}]}}", permanent_redirect="https://b.example$request_uri")
    assert route.redirect == Redirect(to="https://b.example", status=301)
    rule = RULE.replace("path: /, pathType: Prefix", "path: /old, pathType: Exact")
    (route,) = translate_routes(f"spec: {{rules: [{rule}]}}", permanent_redirect="https://b.example/new$request_uri")
    assert (route.exact, route.redirect) == (True, Redirect(to="https://b.example/new/old", status=301))


@pytest.mark.parametrize(
    ("path", "target", "route"),
    [
        ("/api(/|$)(.*)", "/$2", ("/api", True)),
        ("/api/(.*)", "/$1", ("/api", True)),
        ("/api/?(.*)", "/$1", ("/api", True)),
        ("/?(.*)", "/$1", ("/", False)),
        ("/api", "/", ("/api", True)),
        ("/", "/", ("/", False)),
        ("/()(.*)", "/$2", None),
        ("/api", "/v1", None),
    ],
)
def test_a_rewrite_strips_the_path_or_is_refused(path: str, target: str, route: tuple[str, bool] | None) -> None:
    rule = RULE.replace("path: /, pathType: Prefix", f"path: '{path}', pathType: ImplementationSpecific")
    result = translate_ingress(f"spec: {{rules: [{rule}]}}", rewrite_target=target)
    assert [(each.path, each.strip_path) for each in result.apps["web"].routes] == ([] if route is None else [route])
    assert len(result.refusals) == (route is None)


@pytest.mark.parametrize(
    ("rule", "annotations", "refusal"),
    [
        (RULE.replace("host: a.example, ", ""), {}, "Ingress i.rules[0].host: required, such as shop.example.com"),
        (RULE.replace("name: web", "name: db"), {}, "rules[0].paths[0]: service 'db' is neither in these manifests"),
        (RULE.replace("name: web", "name: other"), {}, "expected a service of one app, and 'other' selects none"),
        (RULE.replace("number: 80", "number: 81"), {}, "service 'web' has no port 81"),
        (RULE, {"auth_tls_secret": "ca"}, f"annotations.{NGINX}auth-tls-secret: not supported, and may protect"),
        (RULE, {"server_snippet": "deny all;"}, f"{NGINX}server-snippet: not supported, and may protect the app"),
        (RULE, {"backend_protocol": "FCGI"}, "not supported: 'FCGI'"),
        (
            RULE,
            {"temporal_redirect": "https://b.example", "temporal_redirect_code": "308"},
            f"annotations.{NGINX}temporal-redirect-code: expected 301, 302, 303 or 307, got '308'",
        ),
        (
            RULE,
            {"permanent_redirect": "https://b.example/$1"},
            f"{NGINX}permanent-redirect: expected an address without variables, except $request_uri at its end",
        ),
        (RULE, {"permanent_redirect": "b.example"}, "redirect.to: expected an address such as https://www.example.com"),
        (RULE.replace("a.example", "'*.a.example'"), {"app_root": "/login"}, "expected a path and a host without *"),
    ],
)
def test_unsupported_annotations_are_refused(rule: str, annotations: dict[str, str], refusal: str) -> None:
    (note,) = translate_ingress(f"spec: {{rules: [{rule}]}}", **annotations).refusals
    assert refusal in str(note)


def test_a_load_balancer_does_not_take_the_http_and_https_ports() -> None:
    documents = [*yaml.safe_load_all(APPS), {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress"}]
    documents[1]["spec"]["type"] = "LoadBalancer"
    documents[-1] |= {"metadata": {"name": "i"}, "spec": {"rules": [yaml.safe_load(RULE)]}}
    result = translate_manifests(filter(None, documents), "shop")
    assert [port.host_port for port in result.apps["web"].ports] == [None, 9090]
    assert "web.ports: 80 is not published" in str(result.notes[-1])


async def test_tls_secrets_become_certificates(admin: Any, world: World) -> None:
    def objects(*domains: str) -> list[Any]:
        pem = make_certificate("own", None, *domains, now_s=NOW_S, days=60)
        data = {"tls.crt": pem.pem, "tls.key": pem.key_pem()}
        secret = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": "A-tls"},
            "data": {name: base64.b64encode(text.encode()).decode() for name, text in data.items()},
        }
        spec = yaml.safe_load(f"{{tls: [{{hosts: [a.example], secretName: A-tls}}], rules: [{RULE}]}}")
        ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "i"}, "spec": spec}
        return [*yaml.safe_load_all(APPS), secret, ingress]

    async def changes(given: list[Any]) -> list[str]:
        status, answer = await admin.send("POST", "/manifests", {"objects": [each for each in given if each]})
        assert status == 200, answer
        return [each["change"] for each in answer["objects"] if each["kind"] == "certificate"]

    first = objects("a.example")
    assert [await changes(given) for given in (first, first, objects("a.example", "b.example"))] == [
        ["create"],
        ["none"],
        ["update"],
    ]
    assert (await admin.get("/certificates/a-tls"))["domains"] == ["a.example", "b.example"]
