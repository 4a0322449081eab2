"""Tests how long large files block the event loop: a Compose file with 200 services, and a chart repository index.

./scripts/test --soak tests/integration/test_large_files.py
"""

import json
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.leaders import leader
from tests.support.metrics import longest_steps, measure_longest_share

SERVICES = 200
CHARTS, VERSIONS = 140, 120
ENTRY = """  - annotations:
      category: Database
      images: |
        - name: database
          image: registry.example.com/charts/database:{version}
        - name: exporter
          image: registry.example.com/charts/exporter:{version}
    apiVersion: v2
    appVersion: {version}
    created: "2026-05-21T14:31:52.000000000Z"
    dependencies:
    - name: common
      repository: oci://registry.example.com/charts
      tags:
      - common
      version: 2.x.x
    description: A database that stores rows, and that has a rather long description.
    digest: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855
    home: https://charts.example.com
    icon: https://charts.example.com/icons/{chart}.svg
    keywords:
    - database
    - sql
    maintainers:
    - name: Maintainers of the charts
      url: https://charts.example.com/maintainers
    name: {chart}
    sources:
    - https://charts.example.com/source/{chart}
    urls:
    - https://charts.example.com/archives/{chart}-{version}.tgz
    version: {version}
"""


@pytest.fixture
def repository() -> Iterator[str]:
    """The URL of a repository with an index of 15 MB."""
    entries = (
        f"  chart-{number:03}:\n"
        + "".join(ENTRY.format(chart=f"chart-{number:03}", version=f"{major}.1.0") for major in range(VERSIONS))
        for number in range(CHARTS)
    )
    index = f"apiVersion: v1\nentries:\n{''.join(entries)}generated: now\n".encode()
    assert len(index) > 15_000_000

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200 if self.path == "/index.yaml" else 404)
            self.end_headers()
            if self.path == "/index.yaml":
                self.wfile.write(index)

        def log_message(self, format: str, *args: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def _make_compose_file(text: str) -> str:
    """Chains of ten services, each of which needs the one before it."""
    services = {
        f"s{number}": {
            "image": "hivemind/whoami",
            "environment": {"TEXT": text, "NUMBER": str(number)},
            "depends_on": [f"s{number - 1}"] if number % 10 else [],
        }
        for number in range(SERVICES)
    }
    return json.dumps({"name": "large", "services": services})


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_no_step_blocks_the_event_loop_long(
    three: Cluster, repository: str, tmp_path: Path, figure: Callable[[str], None]
) -> None:
    file = tmp_path / "compose.yaml"
    run = command_line(three, leader(three).number)
    for number, command in enumerate(
        (
            ["helm", "repo", "add", "large", repository],
            ["helm", "search", "repo", "rather long", "--versions"],
            ["stack", "diff", "-f", str(file)],
            ["stack", "deploy", "-f", str(file)],
            ["stack", "deploy", "-f", str(file)],
            ["stack", "ls"],
            ["stack", "rm", "large"],
        )
    ):
        file.write_text(_make_compose_file(f"version {number}"))
        done = run(*command)
        assert done.exit_code == 0, done.output
        for node in three.nodes:
            steps = longest_steps(three, node.number)
            figure(f"{' '.join(command[:2])}: node {node.number}: longest steps so far: {steps}")
    share = measure_longest_share(three)
    figure(f"the longest step is {share:.2%} of the busiest daemon's CPU time")
    assert share < 0.02
