"""A stack with durable responses on three hosts, for a test and a benchmark. nginx stores each PUT, without fsync."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx2

from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site, open_site
from tests.support.program_images import NGINX_IMAGE, nginx_archive
from tests.support.waiting import wait_until

DURABLE, PLAIN = "durable.example.com", "plain.example.com"
_COMPOSE = f"""
x-hivemind: {{copies: 2, durable_responses: true}}
services:
  web:
    image: {NGINX_IMAGE}
    expose: [80]
    volumes: ["data:/data"]
    configs: [{{source: nginx, target: /etc/nginx/nginx.conf}}]
    x-hivemind:
      routes: ["http://{DURABLE}", {{domain: {PLAIN}, tls: "off", durable_responses: false}}]
volumes:
  data:
configs:
  nginx:
    content: |
      user root;
      events {{}}
      http {{
        access_log off;
        server {{ root /data; dav_methods PUT; location = / {{ return 200 hello; }} }}
      }}
"""


@contextmanager
def open_file_site(folder: Path) -> Iterator[Site]:
    """Deploy the stack `files`, and wait until each node serves it and it would fail over."""
    (compose := folder / "compose.yaml").write_text(_COMPOSE)
    with open_site(folder / "cluster", archives=[nginx_archive()]) as site:
        done = site.cluster.cli(1, "stack", "deploy", "files", "--file", str(compose))
        assert done.returncode == 0, done.stdout + done.stderr
        wait_until(
            lambda: read_replication(site)["auto_failover"], WAIT_S, lambda: str(read_replication(site)), poll_s=0.5
        )
        for number in site.cluster.numbers:
            with connect(site, number) as client:
                wait_until(lambda: client.get("/").is_success, WAIT_S, "the domain", errors=(httpx2.HTTPError,))
        yield site


def connect(site: Site, number: int, domain: str = DURABLE) -> httpx2.Client:
    url = f"http://{site.cluster.node(number).address}"
    return httpx2.Client(base_url=url, headers={"host": domain}, trust_env=False, verify=False, timeout=WAIT_S)


def read_replication(site: Site) -> dict:
    return wait_until(lambda: site.call("GET", "/volumes/data?namespace=files")["replication"], WAIT_S, errors=NOT_YET)
