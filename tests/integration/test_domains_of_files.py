"""Tests domains defined in other tools' files: a Compose file for Traefik, and an Ingress with its certificate."""

import base64
import ssl
import time
from functools import partial
from pathlib import Path

import httpx2
import pytest

from tests.hivemind.certificates.making import make_certificate
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.haproxy
COMPOSE = """
services:
  traefik:
    image: traefik:v3.1
    command: --providers.docker
    ports: ["80:80", "443:443"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
  web:
    image: hivemind/whoami
    depends_on: [traefik]
    labels:
      traefik.http.routers.web.rule: Host(`${DOMAIN}`) && PathPrefix(`/web`)
      traefik.http.routers.web.entrypoints: web
      traefik.http.routers.web.middlewares: staff, plain
      traefik.http.middlewares.staff.basicauth.users: ann:$$apr1$$saltsalt$$LrttParrLPdxvgutaSXWJ0
      traefik.http.middlewares.plain.stripprefix.prefixes: /web
"""
MANIFESTS = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  template:
    metadata: {labels: {app: shop}}
    spec: {containers: [{name: shop, image: hivemind/whoami, ports: [{name: http, containerPort: 8080}]}]}
---
{apiVersion: v1, kind: Service, metadata: {name: shop},
  spec: {selector: {app: shop}, ports: [{port: 80, targetPort: http}]}}
---
{apiVersion: v1, kind: Secret, type: kubernetes.io/tls, metadata: {name: shop-tls}, data: {tls.crt: CRT, tls.key: KEY}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop, annotations: {nginx.ingress.kubernetes.io/rewrite-target: /$2}}
spec:
  tls: [{hosts: [shop.example.com], secretName: shop-tls}]
  rules:
    - host: shop.example.com
      http:
        paths:
          - path: /api(/|$)(.*)
            pathType: ImplementationSpecific
            backend: {service: {name: shop, port: {number: 80}}}
    - host: plain.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
"""


def test_domains_from_compose_files_and_manifests_are_served(three: Cluster, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / ".env").write_text("DOMAIN=blog.example.com")
    deployed = three.cli(1, "stack", "deploy", "-f", str(tmp_path / "compose.yaml"), "blog", timeout_s=60)
    assert deployed.returncode == 0, deployed.stderr
    assert "services.traefik: left out" in deployed.stderr
    own = make_certificate("own", None, "shop.example.com", now_s=time.time())
    pem = {"CRT": own.pem, "KEY": own.key_pem()}
    text = MANIFESTS
    for word, value in pem.items():
        text = text.replace(word, base64.b64encode(value.encode()).decode())
    (tmp_path / "shop.yaml").write_text(text)
    applied = three.cli(2, "apply", "-f", str(tmp_path / "shop.yaml"), timeout_s=60)
    assert applied.returncode == 0, applied.stderr

    trust = ssl.create_default_context(cadata=own.pem)
    for node in three.nodes:
        with httpx2.Client(verify=trust, trust_env=False, timeout=10) as client:
            for url, password, expected in (
                ("https://shop.example.com/api/x", "", "200 /x"),
                ("http://shop.example.com/api", "", "308"),
                ("https://shop.example.com/", "", "404"),
                ("http://plain.example.com/a", "", "200 /a"),
                ("http://blog.example.com/web/x", "", "401"),
                ("http://blog.example.com/web/x", "wrong", "401"),
                ("http://blog.example.com/web/x", "secret", "200 /x"),
            ):
                answer = partial(fetch_status_and_path, client, node.address, url, password)
                wait_until(lambda answer=answer, expected=expected: answer() == expected, 60, url, poll_s=0.1)


def test_every_node_serves_the_domain_as_soon_as_a_restore_has_succeeded(three: Cluster, tmp_path: Path) -> None:
    def run(*words: str) -> None:
        done = three.cli(1, *words, timeout_s=120)
        assert done.returncode == 0, done.stderr

    web = '{image: hivemind/whoami, x-hivemind: {routes: ["http://wiki.example.com=80"]}}'
    (tmp_path / "compose.yaml").write_text(f"services: {{web: {web}}}")
    (tmp_path / "passphrase").write_text("correct horse\n")
    (tmp_path / "backups").mkdir()
    run("stack", "deploy", "-f", str(tmp_path / "compose.yaml"), "wiki")
    passphrase = ("--passphrase-file", str(tmp_path / "passphrase"))
    run("backup", "init", str(tmp_path / "backups"), *passphrase, "--schedule", "off")
    run("backup", "run", "wiki")
    with httpx2.Client(verify=False, trust_env=False, timeout=10) as client, three.client(1) as api:
        run("backup", "restore", "wiki", "--detach")

        def has_succeeded() -> bool:
            return bool(api.get("/api/stacks/wiki/restores/1").json()["data"]["status"] == "succeeded")

        wait_until(has_succeeded, 120, "the restore", poll_s=0.01)
        responses = [fetch_status_and_path(client, node.address, "http://wiki.example.com/a") for node in three.nodes]
    assert responses == ["200 /a"] * 3


def fetch_status_and_path(client: httpx2.Client, address: str, url: str, password: str = "") -> str:
    """The status, and the path that the app got; "" while the node does not answer `url`."""
    scheme, _, rest = url.partition("://")
    domain, _, path = rest.partition("/")
    auth, names = ("ann", password) if password else None, {"sni_hostname": domain}
    try:
        answer = client.get(f"{scheme}://{address}/{path}", headers={"host": domain}, auth=auth, extensions=names)
    except httpx2.TransportError:
        return ""
    seen = [line.removeprefix("path: ") for line in answer.text.splitlines() if line.startswith("path: ")]
    return " ".join([str(answer.status_code), *seen])


FORWARD_AUTH = """
services:
  sso: {image: hivemind/whoami, expose: [9091]}
  wiki:
    image: hivemind/whoami
    labels:
      traefik.http.routers.wiki.rule: Host(`wiki.example.com`)
      traefik.http.routers.wiki.entrypoints: web
      traefik.http.routers.wiki.middlewares: sso@docker
      traefik.http.middlewares.sso.forwardauth.address: http://sso:9091/verify
"""


@pytest.mark.soak
def test_a_stacks_auth_server_is_enforced_on_every_node(three: Cluster, tmp_path: Path) -> None:
    def wait_answers(expected: str) -> None:
        with httpx2.Client(trust_env=False, timeout=10) as client:
            for node in three.nodes:
                answer = partial(fetch_status_and_path, client, node.address, "http://wiki.example.com/a")
                wait_until(lambda answer=answer: answer() == expected, 60, expected, poll_s=0.1)

    (tmp_path / "compose.yaml").write_text(FORWARD_AUTH)
    deployed = three.cli(1, "stack", "deploy", "-f", str(tmp_path / "compose.yaml"), "wiki", timeout_s=60)
    assert deployed.returncode == 0, deployed.stderr
    wait_answers("200 /a")
    removed = three.cli(2, "rm", "wiki/sso", timeout_s=60)
    assert removed.returncode == 0, removed.stderr
    wait_answers("503")
    wait_until(lambda: "reach no service sso" in three.cli(3, "domain", "info", "wiki.example.com").stdout, 60)
