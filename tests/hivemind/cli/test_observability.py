"""Tests the CLI commands for observability exports."""

import json
from typing import Any

from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]


async def test_exports_are_set_tested_and_shown(world: Any, hivemind: Hivemind) -> None:
    for command in (
        ("metrics", "--port", "9100"),
        ("tracing", "--endpoint", "http://jaeger:14268/api/traces"),
        ("logging", "--endpoint", "http://elasticsearch:9200"),
        ("test", "tracing"),
    ):
        done = await hivemind("observability", *command)
        assert done.exit_code == 0, done.output
    shown = json.loads((await hivemind("observability", "status", "-o", "json")).output)
    assert shown["metrics"]["port"] == 9100
    assert shown["tracing"]["endpoint"] == "http://jaeger:14268/api/traces"
    assert shown["logging"]["endpoint"] == "http://elasticsearch:9200"
    world.exports.problem = "no answer"
    assert (await hivemind("observability", "test", "logging")).exit_code == 1
