"""Tests that a daemon imports optional features and their libraries on first use."""

import re
import subprocess
import sys
import tomllib
from functools import cache

import pytest

from tests.tidy.sources import PACKAGES, ROOT

LAZY_LIBRARIES = {
    *("botocore", "dns.resolver", "flask", "gotpl", "graphql", "jinja2", "jsonschema", "markdown_it", "pdb"),
    *("h2", "httpcore2", "hypercorn", "pygments", "pyroute2", "quart", "rich", "sqlite3", "werkzeug"),
}
LAZY_FEATURES = {"api.socket_app", "api.stacks.adoption.planner", "hivemind.cloud.aws", "hivemind.cloud.driver_factory"}
LAZY_FEATURES |= {"api.catalog", "api.dispatch.call", "api.deploy_engine.deploying", "runtime.pipelines.execution"}
RESOLVE = """
import sys
from importlib import import_module
from types import LazyImportType

for name in sys.argv[1:]:
    module = import_module(name)
    for attribute, value in list(vars(module).items()):
        if isinstance(value, LazyImportType):
            getattr(module, attribute)
"""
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


@cache
def list_modules_with_lazy_imports() -> dict[str, list[str]]:
    """Return the names of those modules, each with the modules that it imports lazily."""
    paths = (path for package in PACKAGES for path in sorted((ROOT / package).rglob("*.py")))
    return {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): found
        for path in paths
        if (found := re.findall(r"^lazy (?:from|import) (\S+)", path.read_text(), re.MULTILINE))
    }


@pytest.mark.slow
def test_every_lazy_import_resolves() -> None:
    modules = list_modules_with_lazy_imports()
    assert "hivemind.client" in modules
    ended = subprocess.run([sys.executable, "-c", RESOLVE, *modules], capture_output=True, text=True, timeout=240)
    assert ended.returncode == 0, ended.stderr


def test_consensus_membership_fencing_and_shutdown_import_only_the_standard_library_lazily() -> None:
    """ruff's `ban-lazy` forbids lazy imports of these modules. This test covers the lazy imports in them."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    eager = tuple(settings["tool"]["ruff"]["lint"]["flake8-tidy-imports"]["ban-lazy"])
    assert not [
        (module, name)
        for module, names in list_modules_with_lazy_imports().items()
        for name in names
        if module.startswith(eager) and name not in sys.stdlib_module_names
    ]
