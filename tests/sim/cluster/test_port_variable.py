"""Tests that a saved domain and a health check use the current `PORT`.

Pipeline runs deploy real files, but build no image.
"""

import json

import pytest

from tests.sim.cluster.test_build_method import stack as stack
from tests.sim.cluster.test_build_method import write_files

pytestmark = pytest.mark.slow


def test_a_saved_domain_uses_the_current_port_after_a_push_and_a_rollback(stack):
    def check(port, manual=()):
        web = json.loads(stack.run("app", "info", "web", "-n", stack.name, "-o", "json"))
        assert [each["container_port"] for each in web["ports"]] == [port]
        assert [each.get("port") for each in web["routes"]] == [None]
        assert [field for each in stack.get()["manual_changes"] for field in each["fields"]] == list(manual)

    files = write_files("dockerfile")
    stack.deploy(files)
    stack.run("domain", "add", "shop.example.com", "web", "-n", stack.name, "--save")
    stack.run("env", "set", "PORT=5000", "-n", stack.name)
    check(5000)
    assert "manual changes" not in stack.push(files | {"README": "2"})
    stack.run("rollback", stack.name, "--stack", "--to", 1)
    check(80)

    stack.run("app", "update", "web", "-n", stack.name, "--env", "DEBUG=1")
    stack.run("env", "set", "PORT=6000", "-n", stack.name)
    check(6000, ["env.DEBUG"])
    assert "reverts manual changes of env.DEBUG;" in stack.push(files | {"README": "3"})
    check(6000)
