"""Tests that each Ingress controller annotation is translated, ignored as harmless, or refused."""

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from api.formats.kubernetes.manifests import translate_manifests
from tests.api.test_kubernetes_ingress import APPS, NGINX, RULE

TRAEFIK, ALB = "traefik.ingress.kubernetes.io/", "alb.ingress.kubernetes.io/"
PREFIXES = (
    NGINX, TRAEFIK, ALB, "haproxy.org/", "haproxy.com/", "ingress.kubernetes.io/", "haproxy-ingress.github.io/",
    "nginx.org/", "nginx.com/", "konghq.com/", "projectcontour.io/", "appgw.ingress.kubernetes.io/",
    "haproxy.router.openshift.io/", "k8s.apisix.apache.org/", "ingress.pomerium.io/", "kubernetes.io/ingress.",
)  # fmt: skip


def apply(*ingresses, service=None):
    documents = list(filter(None, yaml.safe_load_all(APPS)))
    documents[1]["metadata"]["annotations"] = service or {}
    for number, annotations in enumerate(ingresses):
        metadata, spec = {"name": f"i{number}", "annotations": annotations}, {"rules": [yaml.safe_load(RULE)]}
        documents.append({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec})
    return translate_manifests(documents, "shop")


@pytest.mark.slow
@given(st.sampled_from(PREFIXES), st.from_regex(r"new[a-z.-]{0,12}", fullmatch=True))
def test_an_unknown_annotation_of_a_controller_is_refused_with_advice(prefix, name):
    (note,) = apply({prefix + name: "x"}).refusals
    assert note.place == f"Ingress i0.annotations.{prefix}{name}"
    assert "remove it, and guard the app by" in note.message


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        *((NGINX + name, "x") for name in ("auth-url", "auth-tls-secret", "denylist-source-range", "stream-snippet")),
        *((NGINX + name, "true") for name in ("canary", "enable-modsecurity", "enable-owasp-core-rules")),
        (f"{NGINX}auth-type", "digest"),
        (f"{NGINX}auth-type", "basic"),
        (f"{NGINX}auth-secret-type", "auth-map"),
        (f"{NGINX}server-snippet", "location /metrics { internal; }"),
        (f"{NGINX}server-snippet", "location /metrics { }"),
        (f"{NGINX}server-snippet", "ssl_verify_client on;"),
        (f"{NGINX}configuration-snippet", "access_by_lua_block { ngx.exit(403) }"),
        (f"{NGINX}configuration-snippet", 'proxy_set_header X-Forwarded-User "";'),
        (f"{NGINX}configuration-snippet", "add_header A b#c; deny all;"),
        (f"{NGINX}configuration-snippet", "if ($http_x_key != 'a') { return 403; }"),
        (f"{TRAEFIK}router.entrypoints", "vpn"),
        (f"{TRAEFIK}router.middlewares", "default-sso@kubernetescrd"),
        (f"{TRAEFIK}router.pathmatcher", "Path"),
        (f"{TRAEFIK}router.tls.options", "mtls@file"),
        ("haproxy.org/auth-type", "basic-auth"),
        ("haproxy.org/deny-list", "10.0.0.0/8"),
        ("haproxy.org/cr-backend", "default/guarded"),
        ("haproxy.org/path-rewrite", r"(.*) /public\1"),
        (f"{ALB}scheme", "internal"),
        (f"{ALB}conditions.web", "[]"),
        ("appgw.ingress.kubernetes.io/use-private-ip", "true"),
        ("konghq.com/methods", "GET"),
        ("proxy.example.com/auth-url", "https://sso.example"),
    ],
)
def test_access_restrictions_without_an_equivalent_are_refused(annotation, value):
    assert [note.place for note in apply({annotation: value}).refusals] == [f"Ingress i0.annotations.{annotation}"]


@pytest.mark.parametrize(
    "annotations",
    [
        {NGINX + name: "x" for name in ("cors-allow-origin", "limit-rps", "limit-whitelist", "proxy-ssl-verify")},
        {NGINX + name: "false" for name in ("canary", "enable-modsecurity", "enable-global-auth", "enable-cors")},
        {NGINX + name: "" for name in ("auth-url", "whitelist-source-range", "server-snippet")},
        {f"{NGINX}service-upstream": "true", f"{NGINX}upstream-hash-by": "$request_uri"},
        {f"{NGINX}configuration-snippet": 'more_set_headers "CSP: a; deny"; # deny\nproxy_set_header Host $host;'},
        {"ingress.kubernetes.io/ssl-redirect": "true", "ingress.kubernetes.io/proxy-body-size": "0"},
        {f"{TRAEFIK}router.entrypoints": "web, websecure", f"{TRAEFIK}router.tls.certresolver": "le"},
        {"haproxy.org/timeout-server": "5m", "haproxy.org/load-balance": "leastconn", "haproxy.org/check": "true"},
        {f"{ALB}scheme": "internet-facing", f"{ALB}target-type": "ip", f"{ALB}healthcheck-path": "/up"},
        {"nginx.org/client-max-body-size": "0", "nginx.org/websocket-services": "web"},
        {"kubernetes.io/ingress.class": "nginx", "cert-manager.io/issuer": "le", "example.com/author": "ann"},
    ],
)
def test_usual_annotations_of_charts_pass(annotations):
    result = apply(annotations)
    assert not result.refusals
    assert [route.is_guarded for route in result.apps["web"].routes] == [False]


@pytest.mark.parametrize(
    ("annotations", "field", "value"),
    [
        *(
            ({name: "10.0.0.0/8, 192.0.2.1"}, "allow_from", ("10.0.0.0/8", "192.0.2.1"))
            for name in (
                f"{NGINX}allowlist-source-range",
                f"{ALB}inbound-cidrs",
                "haproxy.org/allow-list",
                "haproxy.com/whitelist",
                "ingress.kubernetes.io/whitelist-source-range",
            )
        ),
        (
            {"ingress.kubernetes.io/auth-type": "basic", "ingress.kubernetes.io/auth-secret": "staff"},
            "basic_auth",
            "staff.auth",
        ),
        ({"nginx.org/basic-auth-secret": "staff"}, "basic_auth", "staff.htpasswd"),
        ({"kubernetes.io/ingress.allow-http": "false"}, "tls", "auto"),
    ],
)
def test_access_restrictions_of_all_controllers_are_translated(annotations, field, value):
    result = apply(annotations)
    assert not result.refusals
    assert [getattr(route, field) for route in result.apps["web"].routes] == [value]


@pytest.mark.parametrize(
    "annotations",
    [
        {f"{NGINX}whitelist-source-range": "10.0.0.0/8", f"{NGINX}allowlist-source-range": "0.0.0.0/0"},
        {f"{NGINX}whitelist-source-range": ","},
        {"haproxy.org/allow-list": "patterns/office"},
    ],
)
def test_an_ambiguous_allow_list_is_refused(annotations):
    assert apply(annotations).refusals


def test_of_two_ingresses_for_one_path_the_restricted_one_wins():
    (route,) = apply({}, {f"{NGINX}whitelist-source-range": "10.0.0.0/8"}).apps["web"].routes
    assert route.allow_from == ("10.0.0.0/8",)


def test_access_restrictions_on_the_service_behind_an_ingress_are_refused():
    annotations = {"konghq.com/plugins": "sso", f"{TRAEFIK}service.sticky.cookie": "true", "example.com/auth": "x"}
    assert [note.place for note in apply({}, service=annotations).refusals] == [
        "Service web.annotations.konghq.com/plugins"
    ]
    assert not apply(service=annotations).refusals
