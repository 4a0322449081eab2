"""Tests service DNS names on real engines, with an nginx that resolves its upstream only once."""

import re
import threading
from collections import Counter

import httpx2
import pytest

from tests.e2e.lab_cluster import NOT_YET
from tests.support.cli import command_line
from tests.support.program_images import missing_programs, nginx_archive
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

NGINX = "user nginx; events {} http { server { listen 80; location / { proxy_pass http://api:3000; } } }"
# `api` binds to the address of its own name, which httpd takes only as a number. It is healthy only after `front` has
# started and `seed` has reached it.
COMPOSE = """
services:
  api:
    image: busybox:local
    command:
      - sh
      - -c
      - |
        mkdir -p /w/cgi-bin; echo release RELEASE > /w/index.html
        printf '#!/bin/sh\\ntouch /w/seeded; echo\\n' > /w/cgi-bin/seed; chmod +x /w/cgi-bin/seed
        [ RELEASE = 1 ] || touch /w/seeded
        exec httpd -f -p $$(ping -c1 -W1 api | head -n1 | cut -d'(' -f2 | cut -d')' -f1):3000 -h /w
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, "http://api:3000/seeded"], interval: 1s, start_period: 120s}
    stop_grace_period: 0s
  front:
    image: nginx:local
    ports: ["80"]
    depends_on: [api]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
  seed:
    image: busybox:local
    command: sh -c 'until wget -q -O /dev/null http://front/cgi-bin/seed; do sleep 0.2; done; exec sleep 3600'
    stop_grace_period: 0s
"""
SLOW_COMPOSE = """
services:
  api:
    image: busybox:local
    expose: [3000]
    command: [sh, -c, "mkdir /w; echo RELEASE > /w/index.html; sleep START; exec httpd -f -p 3000 -h /w"]
    stop_grace_period: 0s
  front:
    image: nginx:local
    ports: ["80"]
    depends_on: [api]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
"""
MANIFESTS = f"""
kind: ConfigMap
metadata: {{name: front}}
data: {{nginx.conf: "{NGINX}"}}
---
kind: Deployment
metadata: {{name: api}}
spec:
  template:
    metadata: {{labels: {{app: api}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: api
          image: busybox:local
          command: [sh, -c, "mkdir /w; echo release RELEASE $API_PORT > /w/index.html; exec httpd -f -p 3000 -h /w"]
---
kind: Service
metadata: {{name: api}}
spec: {{selector: {{app: api}}, ports: [{{port: 3000}}]}}
---
kind: Deployment
metadata: {{name: front}}
spec:
  template:
    metadata: {{labels: {{app: front}}}}
    spec:
      volumes: [{{name: conf, configMap: {{name: front}}}}]
      containers:
        - name: front
          image: nginx:local
          volumeMounts: [{{name: conf, mountPath: /etc/nginx/nginx.conf, subPath: nginx.conf}}]
---
kind: Service
metadata: {{name: front}}
spec: {{type: NodePort, selector: {{app: front}}, ports: [{{port: 80}}]}}
"""


@pytest.fixture(scope="module", autouse=True)
def images(lab):
    if missing := missing_programs():
        pytest.skip(f"not installed: {missing}")
    archive = nginx_archive()
    for host in lab.hosts:
        host.engine.load_image(archive)


@pytest.mark.parametrize("is_stack", [True, pytest.param(False, marks=pytest.mark.soak)], ids=["stack", "manifests"])
def test_nginx_reaches_its_upstream_from_its_start_and_after_an_update(cluster, tmp_path, is_stack):
    (tmp_path / "nginx.conf").write_text(NGINX)
    run, path = command_line(cluster, 2), tmp_path / "compose.yaml"
    command = ("stack", "deploy", "shop") if is_stack else ("apply", "-n", "shop")
    fronts = set()
    for release in ("1", "2"):
        path.write_text((COMPOSE if is_stack else MANIFESTS).replace("RELEASE", release))
        deployed = run(*command, "-f", str(path), "--timeout", "120")
        assert deployed.exit_code == 0, deployed.output
        port = re.search(r"80\s+at\s+(\d+)/tcp", deployed.output)[1]
        url = f"http://{cluster.node(3).address}:{port}/"
        address = cluster.get(1, "/services/api", namespace="shop")["virtual_ip"]
        page = f"release {release}\n" if is_stack else f"release {release} tcp://{address}:3000\n"
        wait_until(lambda url=url, page=page: httpx2.get(url).text == page, 60, page, errors=NOT_YET)
        containers = cluster.get(1, "/containers", limit=100)["containers"]
        fronts |= {(port, each["engine_id"], each["restart_count"]) for each in containers if each["app"] == "front"}
    assert [restarts for _, _, restarts in fronts] == [0], "one container at one port has served both releases"


@pytest.mark.soak
@pytest.mark.parametrize("start_s", [5, 15])
def test_an_update_of_a_slow_app_behind_nginx_fails_no_request(cluster, tmp_path, start_s):
    """The app has no health check. The update drops `expose`, so only the predecessor's port is known."""
    (tmp_path / "nginx.conf").write_text(NGINX)
    path, compose = tmp_path / "compose.yaml", SLOW_COMPOSE.replace("START", str(start_s))
    responses, has_ended = Counter(), threading.Event()

    def deploy(text):
        path.write_text(text)
        deployed = command_line(cluster, 2)("stack", "deploy", "shop", "-f", str(path))
        assert deployed.exit_code == 0, deployed.output
        return deployed.output

    def request():
        try:
            response = httpx2.get(url, timeout=30, verify=False, trust_env=False)
        except httpx2.HTTPError as error:
            return repr(error)
        return response.text.strip() if response.is_success else str(response.status_code)

    def keep_requesting():
        while not has_ended.wait(0.05):
            responses[request()] += 1

    port = re.search(r"80\s+at\s+(\d+)/tcp", deploy(compose.replace("RELEASE", "old")))[1]
    url = f"http://{cluster.node(2).address}:{port}/"
    assert request() == "old", "the first deploy has waited for the declared port"
    (client := threading.Thread(target=keep_requesting)).start()
    try:
        deploy(compose.replace("RELEASE", "new").replace("expose: [3000]", ""))
    finally:
        has_ended.set()
        client.join()
    responses[request()] += 1
    print(f"responses during the update: {dict(responses)}")
    assert responses.keys() == {"old", "new"}, responses
