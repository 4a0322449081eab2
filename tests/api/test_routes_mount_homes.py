"""Tests the routes that resolve bind mounts and bind their source folders to volumes."""

import pytest

from consensus.commands import CreateVolume, RecordSources, ReportDatabase
from consensus.model.database import DataFacts
from consensus.model.mount_source import MountSource, Place, SourceOrigin
from consensus.model.volume import Volume
from consensus.queries.mount_sources.folder_shares import SharedFolder, list_share_losses
from tests.api.permissions.team import Team

FACTS = {
    "folder": "/srv/shop",
    "mounts": [{"service": "web", "target": "/m", "source": "../media"}],
    "origins": {"machine": "server", "project": "/srv/shop", "paths": {"../media": "/srv/media"}},
}


async def test_only_the_volumes_that_a_user_may_read_are_compared(world):
    team = await Team().start(world)
    origin = SourceOrigin(machine="server", place=Place(path="/srv/media"), project=Place(path="/srv/films"))
    await world.propose(CreateVolume(Volume(name="media", namespace="films", created_at_s=0.0)))
    await world.propose(
        RecordSources("films", {"media": (MountSource(path="../media", is_written=True, origins=(origin,)),)})
    )
    request = ("POST", "/stacks/shop/mounts", FACTS)
    assert "volume media of stack films" in await team.refuse(team.admin, request, 409)
    assert (await team.send(team.member, request))["homes"] == {"../media": {"volume": "media"}}
    await team.refuse(team.member, ("POST", "/stacks/films/mounts", FACTS))
    await team.refuse(team.member, ("POST", "/stacks/films/sources", {"source": "./a", "volume": "media"}))


async def test_a_member_cannot_claim_that_a_folder_of_a_node_is_shared(world):
    team = await Team().start(world)
    home = {"volume": "etc", "host_path": "/etc", "node_id": "node-1"}
    compose = {
        "services": {"web": {"image": "web:1", "volumes": [{"source": "etc", "target": "/m"}]}},
        "volumes": {"etc": {}},
        "x-hivemind-mounts": [{"service": "web", "target": "/m", "source": "../etc", "home": home}],
    }
    await team.refuse(team.member, ("PUT", "/stacks/shop", {"compose": compose}))
    assert not world.fsm.state.volumes


async def test_a_folder_that_a_member_has_named_is_shared_only_after_a_confirmation(world):
    team = await Team().start(world)
    mount = {"service": "web", "target": "/m", "source": "../media", "home": {"volume": "media"}}
    compose = {
        "services": {"web": {"image": "web:1", "volumes": [{"source": "media", "target": "/m"}]}},
        "volumes": {"media": {}},
        "x-hivemind-mounts": [mount],
    }
    for user, is_asked in ((team.member, True), (team.admin, False)):
        await team.send(user, ("PUT", "/stacks/shop", {"compose": compose, "mount_facts": FACTS}))
        state, volume = world.fsm.state, world.fsm.state.volumes["shop/media"]
        folder = SharedFolder(stack="shop", node_id="node-1", path="/srv/media", origins=volume.sources[0].origins)
        assert ("without access to nodes" in " ".join(list_share_losses(state, volume, folder))) == is_asked


@pytest.mark.parametrize(
    ("body", "status", "message"),
    [
        ({"sub_path": "../other"}, 400, "sub_path: expected a path inside the volume"),
        ({"sub_path": "/etc"}, 400, "sub_path: expected a path inside the volume"),
        ({"source": "named", "sub_path": "db"}, 400, "none for a named volume"),
        ({"source": "./a\0"}, 400, "source"),
        ({"create": False}, 404, "there is no volume 'data' in stack 'shop'"),
    ],
)
async def test_an_invalid_binding_changes_nothing(admin, world, body, status, message):
    request = {"source": "./data", "volume": "data", "create": True, **body}
    got, error = await admin.send("POST", "/stacks/shop/sources", request)
    assert (got, message in error["message"], dict(world.fsm.state.volumes)) == (status, True, {})


async def test_different_spellings_of_a_source_are_treated_as_equal(admin, world):
    for spelling in ("./data/", "data/", "./x/../data"):
        body = {"source": spelling, "volume": "files", "create": True}
        assert (await admin.send("POST", "/stacks/shop/sources", body))[0] == 200
    assert [each.path for each in world.fsm.state.volumes["shop/files"].sources] == ["./data"]


async def test_sharing_is_not_advised_for_the_folder_of_a_managed_database(admin, world):
    await world.propose(CreateVolume(Volume(name="data", node_id="node-1", created_at_s=0.0)))
    mounts = [{"name": "data", "mount_path": "/var/lib/postgresql/data"}]
    app = {"name": "db", "image": "postgres:17", "database": "postgres", "volumes": mounts}
    status, answer = await admin.send("POST", "/deploy", app)
    assert status < 300, answer
    await world.run(list(world.fsm.state.unplaced_task_ids))
    line = world.fsm.state.live_copies["data@node-1"].line
    await world.propose(ReportDatabase("db", "node-1", DataFacts(volume="data", major=17, line=line, superuser="pg")))
    origin = SourceOrigin(machine="server", place=Place(path="/srv/media"), project=Place(path="/srv/films"))
    source = MountSource(path="../media", is_written=True, origins=(origin,))
    await world.propose(RecordSources("default", {"data": (source,)}))
    for path, body, expected in (
        ("/stacks/shop/mounts", FACTS, "Step 1: A managed database cannot share its files"),
        ("/volumes/data/share", {}, "a managed database needs volume data"),
    ):
        status, error = await admin.send("POST", path, body)
        assert (status, expected in error["message"], "volume share" in error["message"]) == (409, True, False), error
