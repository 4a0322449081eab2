"""Tests that resolving a tag does not replace replicas whose image is identical in the new image index."""

import pytest
from msgspec.structs import replace

from tests.api.test_kept_images import NEW, OLD, WEB, Site

REQUESTS = {
    "same file": lambda site: site.deploy(site.file),
    "pull": lambda site: site.deploy(site.file, pull=True),
    "put": lambda site: site.put(),
    "put with pull": lambda site: site.put(f"{WEB}&pull=true"),
    "deploy": lambda site: site.put("/deploy?update=true", "POST"),
    "deployment": lambda site: deploy_tag(site),
}


async def deploy_tag(site):
    created = await site.send("POST", "/deployments?namespace=book", {"app_name": "web", "image": "app"})
    await site.send("POST", f"/deployments/{created['id']}/execute")


async def open_site(rebuilt, *, nodes=("amd64", "arm64"), is_template=False):
    """All replicas run on the first node. NEW has another image than OLD for the architecture `rebuilt`."""
    site = await Site().open("always", is_template=is_template)
    world = site.world
    world.registry.image_ids = {OLD: {"amd64": "a", "arm64": "b"}, NEW: {"amd64": "a", "arm64": "b", rebuilt: "c"}}
    for number, architecture in enumerate(nodes, 1):
        if number > 1:
            await world.add_node(f"node-{number}")
        state = world.fsm.state
        node = state.nodes[f"node-{number}"]
        node = replace(node, facts=replace(node.facts, architecture=architecture))
        world.fsm.state = replace(state, nodes=state.nodes.set(node.id, node))
    await world.run(list(world.fsm.state.tasks))
    return site


def list_revisions(site):
    return {app.name: app.revision for app in site.world.fsm.state.apps.values()}


@pytest.mark.parametrize("send", REQUESTS.values(), ids=REQUESTS)
@pytest.mark.parametrize("rebuilt", ["amd64", "arm64"])
async def test_replicas_are_replaced_only_if_the_image_for_their_platform_changes(send, rebuilt):
    site = await open_site(rebuilt)
    before = list_revisions(site)
    await send(site)
    assert (NEW in site.digests, list_revisions(site) != before) == (rebuilt == "amd64",) * 2


async def test_a_change_of_one_service_does_not_restart_others_with_the_same_tag():
    site = await open_site("arm64", nodes=["amd64"])
    site.file = site.file.replace("always\n    environment", "missing\n    environment")
    answer = await site.change("B=1", "B=2")
    assert {each["name"]: each["change"] for each in answer["objects"]}.get("worker", "none") == "none"
    assert site.digests == {OLD}
    assert not [text for text in answer["warnings"] if "new image" in text]


async def test_replicas_that_are_replaced_anyway_get_the_index_for_all_nodes():
    site = await open_site("arm64")
    await site.change("B=1", "B=2")
    assert {app.spec.env.get("B"): app.spec.image_digest for app in site.world.fsm.state.apps.values()} == {
        "2": NEW,
        None: OLD,
    }


async def test_a_digest_in_the_request_is_deployed():
    site = await open_site("arm64")
    await site.put(image_digest=NEW)
    assert NEW in site.digests


@pytest.mark.parametrize(("rebuilt", "digest"), [("amd64", NEW), ("arm64", OLD)])
async def test_the_catalog_offers_only_new_images(rebuilt, digest):
    site = await open_site(rebuilt, is_template=True)
    assert bool(await site.list_new()) == (digest == NEW)
    await site.upgrade()
    assert site.digests == {digest}
