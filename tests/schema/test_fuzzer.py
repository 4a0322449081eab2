"""The fuzzer fails on server errors, except for status 503 from an operation that needs Docker."""

from pathlib import Path

import httpx2
import pytest

from api.catalog import all_routes
from tests.hivemind.cloud.servers import Server, served
from tests.schema.fuzzer import NEED_DOCKER, needs_schemathesis, run_fuzzer


def test_the_operations_that_need_docker_exist() -> None:
    assert set(NEED_DOCKER) <= {route.name for route in all_routes()}


@pytest.mark.soak
@needs_schemathesis
@pytest.mark.parametrize(
    ("operation", "status", "fails"),
    [
        ("POST /security/scan", 503, False),
        ("POST /security/scan", 500, True),
        ("GET /security/scan", 503, True),
        ("POST /deploy", 503, True),
        ("POST /deploy", 409, False),
    ],
)
def test_503_is_accepted_only_where_docker_is_needed(tmp_path: Path, operation: str, status: int, fails: bool) -> None:
    method, path = operation.split()
    document = {
        "openapi": "3.1.0",
        "info": {"title": "One operation", "version": "1"},
        "servers": [{"url": "/api"}],
        "paths": {path: {method.lower(): {"responses": {str(status): {"description": "The only response."}}}}},
    }
    server = Server(
        {
            "GET /api/openapi.json": lambda request, match: document,
            f"{method} /api{path}": lambda request, match: httpx2.Response(status),
        }
    )
    with served(server, "127.0.0.1") as url:
        done = run_fuzzer(f"{url}/api/openapi.json", "--mode", "positive", folder=tmp_path, known={})
    assert f"{method} /api{path}" in {name for name, _ in server.asked}
    assert (done.returncode, "Server error" in done.stdout) == (int(fails), fails), done.stdout + done.stderr
