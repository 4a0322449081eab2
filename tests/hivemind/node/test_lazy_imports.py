"""Tests that a daemon imports optional features and their libraries on first use."""

import subprocess
import sys

import pytest

LAZY_LIBRARIES = {
    *("botocore", "dns.resolver", "flask", "gotpl", "graphql", "jinja2", "jsonschema", "markdown_it", "pdb"),
    *("pyroute2", "quart", "sqlite3"),
}
LAZY_FEATURES = {"api.socket_app", "api.stacks.adoption.planner", "hivemind.cloud.aws", "hivemind.cloud.driver_factory"}
RUN = """
import sys
from hivemind.__main__ import main
sys.argv[1:] = ["daemon", "--api-port", "none"]
try:
    main()
finally:
    print(*sys.modules)
"""


@pytest.mark.slow
def test_a_daemon_starts_without_importing_optional_features() -> None:
    ended = subprocess.run([sys.executable, "-c", RUN], capture_output=True, text=True, timeout=120)
    modules = set(ended.stdout.split())
    assert "hivemind.node.process" in modules, ended.stderr
    assert not modules & (LAZY_LIBRARIES | LAZY_FEATURES)
