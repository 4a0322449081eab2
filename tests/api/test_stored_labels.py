"""Tests that no stored label value breaks a list route."""

import re

import pytest

from api.catalog import all_routes
from consensus import commands
from consensus.model.secret_and_config_versions import HELM_KIND
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from tests.api.conftest import Client, World
from tests.tidy.sources import read_texts

_READ = re.compile(
    r"""labels(?:\.get\(|\[)"([^"]+)"|(?:LABEL|KIND)\w* = "([\w.-]+\.[\w./-]+)"|"([^"]+)" in \S*labels"""
)
KEYS = sorted({"".join(found) for _, text in read_texts("api", "consensus") for found in _READ.findall(text)})
LISTS = [
    route.path
    for route in all_routes()
    if route.method == "GET" and "{" not in route.path and not route.path.endswith(("/events", "/backup"))
]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["release", "repository"])
@pytest.mark.parametrize("value", [None, "", "x y", "²", "-1", "9" * 5000, "http://["], ids=lambda each: repr(each)[:9])
async def test_lists_succeed_whatever_the_stored_labels_contain(kind: str, value: str | None) -> None:
    assert {"failed", "url", HELM_KIND} <= set(KEYS)
    world = World()
    await world.found()
    admin = Client(world, await world.login())
    await admin.send("POST", "/security/secrets/create", {"name": f"helm-{kind}.a", "value": "x"})
    before = {path: (await admin.request("GET", path))[0] for path in LISTS}

    labels = ({} if value is None else dict.fromkeys(KEYS, value)) | {HELM_KIND: kind}
    await put_labels(world, labels, kind)
    after = {path: (await admin.request("GET", path))[0] for path in LISTS}
    assert {path for path in LISTS if after[path] != before[path]} == set()


async def put_labels(world: World, labels: dict[str, str], kind: str) -> None:
    """Store objects with these labels by commands, as a version that checked less might have done."""
    await world.deploy(labels=labels)
    for command in (
        commands.CreateVolume(Volume(name="data", created_at_s=1.0, labels=labels)),
        commands.LabelNode("node-1", labels),
        commands.UpdateSecret(f"helm-{kind}.a", "admin", labels=labels),
    ):
        assert not isinstance(outcome := await world.propose(command), Refusal), outcome
