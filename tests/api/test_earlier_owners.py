"""Tests that a namespace's new owner cannot access an earlier owner's data on any route, unless an admin grants it."""

import json
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec.structs import replace
from quart.testing.connections import WebsocketResponseError

from api.catalog import all_routes
from api.resources.route import Route
from api.routes.resource_types import RESOURCE_TYPES
from consensus import commands
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import HISTORY_STARTS, LEVEL
from consensus.model.cluster_image import ImageVersion
from consensus.queries.namespace_contents import list_contents
from consensus.queries.namespace_ownership import belongs_to_current_owner, get_ownership_id
from consensus.replica import snapshot
from consensus.replica.backup_restore import convert_backup_snapshot
from consensus.store.tables import TABLES, select_tables
from hivemind.backups.retention_safeguards import list_points_exempt_from_pruning
from tests.api.conftest import Client
from tests.api.crud_resources import CLUSTER_RESOURCES
from tests.api.reused_namespace import SHOP, Owner, ReusedNamespace

pytestmark = pytest.mark.slow
MARKER = "zebra"
CLUSTER_WIDE = """
nodes removed_nodes users api_keys revoked_tokens roles groups audit once responses priority_classes network_policies
settings data_keys image_scans join_tokens tenants sent_alerts cloud_machines pool_reports acme_accounts storage_pools
provider_users second_factors export_marks reboots addresses upgrades catalog_sources backup_policies namespace_owners
retained_rows name_changes
"""
"""The tables that belong to no namespace, other than those of `CLUSTER_RESOURCES`."""
PART_OF_OBJECTS = """
moves secret_versions secret_accesses config_versions pipeline_notices stopped_apps app_volumes task_volumes
volume_adoptions live_copies update_snapshots volume_policies volume_groups image_checks last_deploys ownerships
domain_health image_rollbacks restores stack_deploys operations observed_ports stack_states data_transfers
host_path_homes name_claims
"""
"""The tables whose rows go with the objects or the stack that they describe."""
FOR_NODES = "discarded_copies mirror_discards"
"""The tables that tell nodes what to delete. No route shows them."""
CLUSTER_VARIABLES = """
address fingerprint group_name key key_id machine_name node_id policy_name repository_name role_name source_name
template_name token_id user_id hook_id
"""
"""The path variables that name no object of a namespace."""


@pytest.fixture
async def site(tmp_path: Path, level: int) -> AsyncIterator[ReusedNamespace]:
    made = ReusedNamespace()
    async with made.cleanup:
        yield await made.set_up(tmp_path, level)


def test_every_table_is_classified() -> None:
    """A table whose rows can outlive their owner needs a `namespace` and a `lifetime` in its declaration."""
    declared = [name for name, table in TABLES.items() if table.lifetime]
    assert sorted(TABLES) == sorted(
        [*declared, *CLUSTER_RESOURCES, *f"{CLUSTER_WIDE} {PART_OF_OBJECTS} {FOR_NODES}".split()]
    )


def _make_path(route: Route[Any], owner: Owner, **changes: str) -> str:
    own = owner.objects
    variables = [*CLUSTER_VARIABLES.split(), *(each.path_variable_name for each in CLUSTER_RESOURCES.values())]
    values = dict.fromkeys(variables, "none") | {
        **dict.fromkeys(("namespace", "release_name"), SHOP),
        "number": "1",
        "entry": "1",
        "domain": "shop.test",
        "tenant_id": owner.tenant,
        "point_id": owner.point,
        "backup": owner.backup,
        "node_id": "node-1",
        **({"app_name": "postgres"} if route.path.startswith("/databases") else {}),
    }
    path = own.path(route, **values | changes)
    unknown = set(re.findall(r"\{(\w+)\}", route.path)) & set(path.split("/")) - values.keys()
    assert not unknown, f"{route.name}: give {unknown} a value, or add it to CLUSTER_VARIABLES"
    return path + (f"?namespace={SHOP}" if route.takes_namespace_parameter else "?")


def _list_requests(route: Route[Any], old: Owner, new: Owner) -> Iterator[tuple[str, Any, bool]]:
    """Yield the path and body of each request to the route, and whether it names something of `old`."""
    path, body = _make_path(route, new), None
    if not route.reads:
        try:
            body = new.objects.body(route)
        except KeyError:
            body = {}
    yield path, body, False
    for flag in (each.name for each in route.parameters if route.reads and each.name in ("previous", "all")):
        yield f"{path}&{flag}=true", None, False
    variants = [{}, {"container_id": old.crashed}, {"container_id": old.removed}, {"id": old.failed_deployment}]
    for each in dict.fromkeys(_make_path(route, old, **changes) for changes in variants):
        if any(key in each for key in old.ids):
            yield each, body, True
    # A job's `history` is a number of runs.
    fields = () if route.path.startswith("/jobs") else getattr(route.body, "__struct_fields__", ())
    selectors = {"point": old.point, "history": old.history, "backup": old.backup}
    for field in selectors.keys() & fields:
        assert route.name in _RESTORES, f"add a body for {route.name}, which can select a backup"
        yield path, _RESTORES[route.name] | {field: selectors[field]}, route.name not in _CHECKED_LATER


_RESTORES: dict[str, dict[str, Any]] = {
    "POST /stacks/{stack_name}/restores": {"dry_run": True},
    "POST /stacks/{stack_name}/rollback-data": {},
    "POST /stacks/{stack_name}/clone": {"target": "copy"},
    "POST /backups/verify": {"stacks": [SHOP]},
    "POST /databases/{app_name}/restore": {"to": "latest", "dry_run": True},
    "POST /volumes/{volume_name}/restore": {"schedule": f"{SHOP}-schedule"},
}
_CHECKED_LATER = ("POST /backups/verify",)
"""The leader skips a test of another owner's point, as test_restore_sources.py checks."""


async def _request(client: Client, method: str, path: str, body: Any = None) -> tuple[int, str]:
    sent = {} if body is None else {"json": body}
    with trio.fail_after(60):
        response = await client._client.open(f"/api{path}", method=method, headers=client.headers, **sent)
        return response.status_code, (await response.get_data()).decode(errors="replace")


async def _read_streams(site: ReusedNamespace, old: Owner, new: Owner) -> dict[str, str]:
    """Return what each stream sends to the new owner."""
    end, headers, received = "last-event", new.client.headers, {}
    await site.send("POST", "/config-files", {"name": end, "namespace": SHOP, "content": end})
    browser, token = site.app.test_client(), headers["Authorization"].split()[1]
    protocol, query = {"Sec-WebSocket-Protocol": "graphql-transport-ws"}, '{ events(since: "e1.0.0") { type data } }'
    async with browser.websocket(f"/api/graphql?token={token}", headers=protocol) as socket:
        await socket.send(json.dumps({"type": "connection_init"}))
        await socket.send(json.dumps({"type": "subscribe", "id": "1", "payload": {"query": f"subscription {query}"}}))
        received["WS /graphql"] = ""
        while end not in received["WS /graphql"]:
            received["WS /graphql"] += await socket.receive()
    for action in ("exec", "port-forward?port=80"):
        async with browser.websocket(f"/api/containers/{old.objects.container}/{action}", headers=headers) as socket:
            try:
                await socket.send(b"\0input")
                await socket.receive()
                received[f"WS {action}"] = f"connected to {old.objects.container}"
            except WebsocketResponseError as refused:
                received[f"WS {action}"] = str(refused.response.status_code)
    async with browser.request("/api/stream/events?since=e1.0.0", headers=headers) as connection:
        await connection.send_complete()
        received["GET /stream/events"] = ""
        while end not in received["GET /stream/events"]:
            received["GET /stream/events"] += (await connection.receive()).decode()
        site.app.closing.close()
    return received


async def _find_leaks(site: ReusedNamespace, old: Owner, new: Owner) -> list[str]:
    """Send every request as the new owner, each to the same state. Return those that reach the old owner's data."""
    leaks, saved = [], site.fsm.freeze()()

    def check(request: str, text: str, sent: str = "") -> None:
        for each in (each for each in old.ids if each in sent):
            text = text.replace(each, "")
        found = ((each, text.find(each)) for each in (old.marker, *old.ids))
        leaks.extend(f"{request} shows {each}: {text[max(0, at - 100) : at + 100]}" for each, at in found if at >= 0)

    for kind in RESOURCE_TYPES:
        key = next(
            each for each in ("id", "name", *kind.detail_type.__struct_fields__) if hasattr(kind.detail_type, each)
        )
        query = {"query": f"{{ {kind.plural} {{ {key} }} }}"}
        check(f"GraphQL {kind.plural}", (await _request(new.client, "POST", "/graphql", query))[1])
    for route in (each for each in all_routes() if each.media_type != "text/event-stream"):
        for path, body, is_foreign in _list_requests(route, old, new):
            index = site.fsm.index
            status, text = await _request(new.client, route.method, path, body)
            if route.name not in ("GET /openapi.json", "GET /docs"):
                check(f"{route.method} {path}", text, f"{path} {body}")
            if is_foreign and status < 400:
                leaks.append(f"{route.method} {path} {body} succeeds")
            if site.fsm.index != index:
                site.fsm.restore(saved)
    for name, text in (await _read_streams(site, old, new)).items():
        check(name, text)
    if site.fsm.state.feature_level == LEVEL:
        images = (f"{old.marker}:2", f"{old.marker}@{old.digest}")
        leaks += [f"{each} can be run" for each in images if site.fsm.state.find_registry_image(each, SHOP)]
    return leaks


async def _upgrade(site: ReusedNamespace) -> None:
    for node in site.fsm.state.nodes.values():
        facts = replace(node.facts, feature_level=LEVEL)
        await site.do(commands.StartNode(node_id=node.id, boot_id="b2", facts=facts))
    await site.do(commands.RaiseFeatureLevel(LEVEL))


async def _find_copy(site: ReusedNamespace, owner: Owner) -> None:
    """Report a copy of the owner's volume, as a node does that was removed and has joined again."""
    await site.do(commands.ReportCopies("node-2", found=(owner.found_copy,)))


async def _require_own_data(owner: Owner) -> None:
    """Check that the owner reaches its data by the routes that could have shown another's."""
    client, query = owner.client, f"?namespace={SHOP}"
    for path in (
        f"/deployments/{owner.failed_deployment}",
        *(f"/containers/{each}/logs" for each in (owner.crashed, owner.removed, owner.objects.container)),
    ):
        assert owner.marker in str(await client.get(path)), path
    assert owner.point in str(await client.get("/backups/points"))
    assert owner.history in str(await client.get(f"/databases/postgres/restore-ranges{query}"))
    restore = {"to": "latest", "history": owner.history, "dry_run": True}
    assert (await client.send("POST", f"/databases/postgres/restore{query}", restore))[0] == 200
    status, result = await client.send("POST", f"/stacks/{SHOP}/restores", {"point": owner.point, "dry_run": True})
    assert status == 200, result


async def test_a_new_owner_sees_nothing_of_a_deleted_owner(site: ReusedNamespace) -> None:
    """The new tenant has the same ID, and the clock was set back, so neither a name nor a time tells them apart."""
    old = await site.add_owner("acme", MARKER)
    assert {table for table, _ in list_contents(site.fsm.state, SHOP)} | {"kept_copies"} == {
        *select_tables("object", "data", "image")
    }, "add an object to ReusedNamespace"
    await site.delete_owner(old)
    remaining = [name for name in PART_OF_OBJECTS.split() if SHOP in str(dict(getattr(site.fsm.state, name)))]
    assert not remaining
    site.clock.now_s -= 100
    new = await site.add_owner("acme", "later")
    await _find_copy(site, old)
    leaks = await _find_leaks(site, old, new)
    assert not leaks, "\n".join(leaks)
    await _require_own_data(new)


@pytest.mark.parametrize("level", [HISTORY_STARTS])
@pytest.mark.parametrize("upgrade", ["before the deletion", "before the new owner", "at the end", "never"])
async def test_a_new_owner_cannot_access_data_without_owner_ids(site: ReusedNamespace, upgrade: str) -> None:
    old = await site.add_owner("first", MARKER)
    if upgrade == "before the deletion":
        await _upgrade(site)
        await _require_own_data(old)
    await site.delete_owner(old)
    if upgrade == "before the new owner":
        await _upgrade(site)
    new = await site.add_owner("first", "later")
    if upgrade == "at the end":
        await _upgrade(site)
    if upgrade.startswith("before"):
        await _find_copy(site, old)
    leaks = await _find_leaks(site, old, new)
    # No version has recorded whose schedule wrote this backup, and images move only at the upgrade.
    known = (old.backup, "/images/held", "cluster_images") if upgrade == "never" else (old.backup,)
    leaks = [each for each in leaks if not any(part in each for part in known)]
    assert not leaks, "\n".join(leaks)
    await _require_own_data(new)


async def test_an_admin_can_access_and_grant_an_earlier_owners_data(site: ReusedNamespace) -> None:
    old = await site.add_owner("first", MARKER)
    await site.delete_owner(old)
    new = await site.add_owner("second", "later")
    await _find_copy(site, old)
    await _require_own_data(_with_client(old, site.admin))
    assert (await new.client.get("/tenants/second"))["earlier_owners"] == []
    listed = (await site.admin.get("/tenants/second"))["earlier_owners"]
    assert [(each["ownership"], each["access"]) for each in listed if each["tenant_id"]] == [(old.ownership, "none")]

    path, body = f"/tenants/second/namespaces/{SHOP}/grants", {"ownership": old.ownership}
    await site.send("PUT", "/tenants/second", {"owner_id": "later-operator"})
    assert (await new.client.send("POST", path, body))[0] == 403
    status, error = await site.admin.send("POST", path, {"ownership": "0123456789"})
    assert (status, error["message"].partition(":")[0]) == (400, "ownership")
    await site.send("POST", path, body)
    await _require_own_data(_with_client(old, new.client))
    assert old.copy in str(await new.client.get("/kept-copies"))
    assert old.backup in str(await new.client.get(f"/backup-schedules/{new.objects.schedule}/backups"))
    assert site.fsm.state.find_registry_image(f"{MARKER}@{old.digest}", SHOP) is not None


async def test_a_grant_names_the_image_that_it_cannot_move_back(site: ReusedNamespace) -> None:
    image = ImageVersion(digest=f"sha256:{'0' * 64}", size_bytes=1, blobs=[], holders=["node-1"])
    await site.send("POST", "/tenants", {"name": "first", "namespaces": [SHOP]})
    await site.do(commands.PushImage(namespace=SHOP, image="web:2", version=image))
    earlier = get_ownership_id(site.fsm.state, SHOP)
    await site.send("DELETE", "/tenants/first")
    await site.send("POST", "/tenants", {"name": "second", "namespaces": [SHOP]})
    await site.do(commands.PushImage(namespace=SHOP, image="web:2", version=image))
    result = await site.send("POST", f"/tenants/second/namespaces/{SHOP}/grants", {"ownership": earlier})
    assert f"image web:2 stays in namespace {SHOP}-{earlier}" in str(result["warnings"])


async def test_a_restore_by_time_never_selects_data_of_an_earlier_owner(site: ReusedNamespace) -> None:
    """Not even for an admin, because the result is the current tenant's."""
    old = await site.add_owner("first", MARKER)
    time = format_utc(site.clock() - 7)
    await site.delete_owner(old)
    await site.add_owner("second", "later")
    for path, body, advice in (
        (f"/databases/postgres/restore?namespace={SHOP}", {"to": time}, {"history": old.history}),
        (f"/stacks/{SHOP}/restores", {"point": time}, {"point": old.point}),
    ):
        status, error = await site.admin.send("POST", path, body | {"dry_run": True})
        assert status in (404, 409)
        assert "`--{} {}`".format(*next(iter(advice.items()))) in error["message"]
        await site.send("POST", path, body | advice | {"dry_run": True})


def _with_client(owner: Owner, client: Client) -> Owner:
    return Owner(**vars(owner) | {"client": client})


async def test_a_cluster_viewer_gains_no_access_by_operating_the_new_tenant(site: ReusedNamespace) -> None:
    old = await site.add_owner("first", MARKER)
    await site.delete_owner(old)
    await site.add_owner("second", "later")
    await _find_copy(site, old)
    await site.send("POST", "/tenants/second/members", {"username": "vera", "role": "operator"})
    vera = Client(site, await site.login("vera"))
    for method, path, body in (
        ("GET", f"/deployments/{old.failed_deployment}", None),
        ("POST", f"/kept-copies/{old.copy}/restore", {"volume": "new"}),
        ("POST", f"/stacks/{SHOP}/restores", {"point": old.point}),
        ("POST", "/databases/postgres/restore", {"to": "latest", "history": old.history, "dry_run": True}),
    ):
        assert (await vera.send(method, path, body))[0] in (403, 404), path


async def test_a_transferred_namespace_keeps_its_history_but_not_its_recovery_points(site: ReusedNamespace) -> None:
    old = await site.add_owner("first", MARKER)
    await site.send("POST", "/tenants", {"name": "second"})
    await site.send("POST", "/tenants/second/namespaces", {"namespace": SHOP, "move": True})
    client = await site.add_member("second", "later-operator")
    for path in (f"/deployments/{old.failed_deployment}", f"/containers/{old.removed}/logs", "/images/held"):
        assert MARKER in str(await client.get(path))
    assert old.history in str(await client.get("/databases/postgres/restore-ranges"))
    assert (await client.get("/backups/points"))["points"] == []

    await site.send("POST", "/tenants/first/namespaces", {"namespace": SHOP, "move": True})
    await _require_own_data(old)


async def test_an_earlier_owners_data_is_not_deleted_by_a_later_one(site: ReusedNamespace) -> None:
    old = await site.add_owner("first", MARKER)
    await site.delete_owner(old)
    new = await site.add_owner("second", "later")
    await _find_copy(site, old)
    points = [replace(each, volumes=()) for each in (await site.repositories.open().list_points(SHOP)).points]
    assert old.point in list_points_exempt_from_pruning(site.fsm.state, SHOP, points, site.clock() + 1e9)
    await site.delete_owner(new)
    assert list(site.fsm.state.kept_copies) == [old.copy]


@pytest.mark.parametrize("level", [HISTORY_STARTS, LEVEL])
async def test_a_disaster_recovery_keeps_the_ownerships(site: ReusedNamespace, level: int) -> None:
    """The state backup may be from before the upgrade, while the recovery points are from after it."""
    await site.delete_owner(await site.add_owner("first", MARKER))
    await site.add_owner("second", "later")
    image = snapshot.decode(site.fsm.freeze()())
    if level < LEVEL:
        await _upgrade(site)
    cluster = replace(site.fsm.state.cluster, id="c2", epoch="e2")
    state = convert_backup_snapshot(image, cluster, admin=None, time_s=site.clock()).state
    assert get_ownership_id(state, SHOP) == get_ownership_id(site.fsm.state, SHOP) != ""
    points = (await site.repositories.open().list_points(SHOP)).points
    assert {each.tenant: belongs_to_current_owner(state, SHOP, each.provenance) for each in points} == {
        "first": False,
        "second": True,
    }


async def test_a_tenant_is_deleted_with_its_volumes_while_their_node_is_lost(site: ReusedNamespace) -> None:
    old = await site.add_owner("first", MARKER)
    await site.lose("node-1")
    await site.delete_owner(old)
    state = site.fsm.state
    assert (list(state.tenants), list(state.kept_copies)) == ([], [])
    assert {each.volume for each in state.discarded_copies.values()} == {f"{SHOP}/data", f"{SHOP}/{old.objects.volume}"}


@pytest.mark.parametrize("level", [HISTORY_STARTS, LEVEL])
async def test_deleting_a_tenant_without_deleting_volumes_leaves_only_volume_data(site: ReusedNamespace) -> None:
    """A remaining schedule would upload the next owner's data to the deleted tenant's target."""
    await site.add_owner("first", MARKER)
    _, error = await site.admin.send("DELETE", "/tenants/first")
    assert ("`cascade` with `volumes`" in error["message"]) == (site.fsm.state.feature_level == LEVEL)
    (warning,) = (await site.send("DELETE", "/tenants/first?cascade=true"))["warnings"][:1]
    assert "its next tenant gets them" in warning
    assert {table for table, _ in list_contents(site.fsm.state, SHOP)} == {"volumes", "cluster_images"}


async def test_the_retained_copies_of_deleted_volumes_are_not_given_to_the_next_owner(site: ReusedNamespace) -> None:
    """Their node is lost, so deleting the volumes keeps their data."""
    old = await site.add_owner("first", MARKER)
    await site.lose("node-1")
    await site.send("DELETE", "/tenants/first?cascade=true")
    for name in ("data", old.objects.volume):
        await site.send("DELETE", f"/volumes/{name}?namespace={SHOP}&force=true")
    kept = list(site.fsm.state.kept_copies)
    await site.send("POST", "/tenants", {"name": "first", "namespaces": [SHOP]})
    client = await site.add_member("first", "later-operator")
    shown = str([await client.get(path) for path in ("/kept-copies", "/deployments", "/alerts", "/events")])
    assert [each for each in (*kept, MARKER, old.failed_deployment) if each in shown] == []
    assert len(kept) == len((await site.admin.get("/kept-copies"))["kept_copies"]) == 2

    earlier = (await site.admin.get("/tenants/first"))["earlier_owners"][-1]["ownership"]
    await site.send("POST", f"/tenants/first/namespaces/{SHOP}/grants", {"ownership": earlier})
    assert len((await client.get("/kept-copies"))["kept_copies"]) == 2


async def test_an_automatic_certificate_does_not_expose_the_history_to_the_next_owner(site: ReusedNamespace) -> None:
    """It outlives its route, until it expires."""
    await site.do(commands.RequestCertificate("shop.test", SHOP, "cluster"))
    (container,) = await site.deploy("left", namespace=SHOP, replicas=1, image=f"{MARKER}:3")
    await site.send("DELETE", f"/apps/left?namespace={SHOP}")
    await site.send("POST", "/tenants", {"name": "second", "namespaces": [SHOP]})
    client = await site.add_member("second", "later-operator")
    assert container not in str(await client.get("/events"))
    assert (await client.send("GET", f"/containers/{container}/logs"))[0] == 404
    assert container in str(await site.admin.get("/events"))


async def test_the_owner_of_a_tenant_can_add_a_namespace_that_has_only_history(site: ReusedNamespace) -> None:
    await site.delete_owner(await site.add_owner("first", MARKER))
    await site.send("POST", "/tenants", {"name": "second"})
    client = await site.add_member("second", "later-operator")
    await site.send("PUT", "/tenants/second", {"owner_id": "later-operator"})
    status, result = await client.send("POST", "/tenants/second/namespaces", {"namespace": SHOP})
    assert status == 200, result


async def test_a_member_is_told_that_the_tenant_has_no_namespace(site: ReusedNamespace) -> None:
    await site.send("POST", "/tenants", {"name": "first"})
    status, error = await (await site.add_member("first", "otto")).send("GET", "/apps")
    assert status == 403
    assert error["message"].endswith("otto has role operator in a tenant without namespaces")
