"""Tests that the user who sets a data destination is recorded as responsible, and that offboarding finds it."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands
from consensus.log.feature_levels import LEVEL
from tests.api.conftest import World
from tests.api.permissions.team import (
    Team,
    create_secret,
    update_secret,
)
from tests.api.test_owners import NOUNS, S3, add_user, get_object, list_alerts, make_world

ELSEWHERE = "https://private.test"
PLACES = {"bucket": "private", "prefix": "mine", "endpoint": ELSEWHERE, "region": "eu-1", "access_key_id": "mine"}
EDITS: list[tuple[str, str, dict[str, Any]]] = [
    *(("backups", f"target.{field}", {"target": S3 | {field: value}}) for field, value in PLACES.items()),
    ("backups", "passphrase", {"passphrase": "known to the editor"}),
    *(
        (noun, field, {field: value})
        for noun in ("pipeline", "stack")
        for field, value in {"repository_url": f"{ELSEWHERE}/a/b", "branch": "mine", "webhook_url": ELSEWHERE}.items()
    ),
    ("updates", "image private.test/web", {"image": "private.test/web:1", "image_digest": "sha256:" + "c" * 64}),
    ("receiver", "webhook.url", {"webhook": {"url": ELSEWHERE}}),
    ("export", "endpoint", {"endpoint": ELSEWHERE}),
]
BACKUPS = NOUNS["backups"]


@pytest.fixture
async def world(level: int) -> World:
    return await make_world(level)


@pytest.mark.parametrize(("name", "field", "change"), EDITS, ids=[f"{name} {field}" for name, field, _ in EDITS])
async def test_a_changed_destination_is_attributed_to_its_editor_and_stops_when_that_user_leaves(
    team: Team, name: str, field: str, change: Any
) -> None:
    world, admin, noun = team.world, team.admin, NOUNS[name]
    user = "member" if noun.role == "operator" else "monika"
    editor = team.member if user == "member" else await add_user(world, admin, user, "admin")
    await team.send(admin, (*noun.save, noun.body))
    await team.send(editor, (*noun.edit, noun.body))
    assert (await admin.get(f"/owners?owner={user}"))["objects"] == []
    await team.send(editor, (*noun.edit, noun.body | change))
    (row,) = (await admin.get(f"/owners?owner={user}"))["objects"]
    assert (row["owner"], row["chosen_by"], row["stopped"]) == ("admin", {field: user}, None)

    (fate,) = (await team.send(admin, ("DELETE", f"/users/{user}", None)))["warnings"]
    await add_user(world, admin, user, "admin")
    (alert,) = await list_alerts(world)
    assert ("has stopped" in fate, field in alert, await noun.acts(world)) == (True, True, False)
    await team.send(admin, ("PUT", noun.owner_path, None))
    assert await list_alerts(world) == []


async def redirect_backups(team: Team) -> None:
    await team.send(team.admin, (*BACKUPS.save, BACKUPS.body | {"passphrase": "of the company"}))
    await team.send(
        team.member, (*BACKUPS.edit, BACKUPS.body | {"target": S3 | {"bucket": "private"}, "passphrase": ""})
    )


async def test_a_destination_stops_when_its_editor_is_demoted_until_each_field_is_replaced(team: Team) -> None:
    await redirect_backups(team)
    await team.send(team.admin, ("POST", "/tenants/team/members", {"username": "member", "role": "viewer"}))
    assert not await BACKUPS.acts(team.world)
    await team.send(team.admin, (*BACKUPS.edit, BACKUPS.body))
    assert "member chose its passphrase" in (await get_object(team.admin, BACKUPS))["stopped"]
    await team.send(team.admin, (*BACKUPS.edit, BACKUPS.body | {"passphrase": "a new one"}))
    assert await BACKUPS.acts(team.world)


async def test_a_destination_is_transferred_only_to_a_user_with_the_permissions(team: Team) -> None:
    await redirect_backups(team)
    await team.refuse(team.admin, ("DELETE", "/users/member?hand_to=vera", None), 409)
    await team.send(team.admin, ("DELETE", "/users/member?hand_to=olga", None))
    assert (await get_object(team.admin, BACKUPS))["chosen_by"] == {"passphrase": "olga", "target.bucket": "olga"}
    assert await BACKUPS.acts(team.world)


async def test_changing_the_url_in_a_receivers_secret_records_the_editor(team: Team) -> None:
    receiver = {"name": "shop", "slack": {"secret": "shop/url"}}
    await team.send(team.admin, create_secret("url", "https://chat.test"), ("POST", "/alert-receivers", receiver))
    await team.send(await add_user(team.world, team.admin, "monika", "admin"), update_secret("url", value=ELSEWHERE))
    assert (await get_object(team.admin, NOUNS["receiver"]))["chosen_by"] == {"slack.secret": "monika"}


@pytest.mark.parametrize("level", [4, 5])
async def test_editors_are_recorded_after_the_upgrade_even_for_objects_without_an_owner(team: Team) -> None:
    await redirect_backups(team)
    assert (await team.admin.get("/owners?owner=member"))["total"] == 0
    facts = replace(team.world.fsm.state.nodes["node-1"].facts, feature_level=LEVEL)
    await team.world.propose(commands.StartNode(node_id="node-1", boot_id="b1", facts=facts))
    await team.world.propose(commands.RaiseFeatureLevel(LEVEL))
    await team.send(team.member, (*BACKUPS.edit, BACKUPS.body))
    assert (await team.admin.get("/owners?owner=member"))["total"] == 1
