"""Tests that a namespace-scoped user can neither see nor change objects of other namespaces, on any route."""

import json
from typing import Any

import pytest
import trio
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from quart.testing.connections import WebsocketResponseError

from api.catalog import all_routes
from api.resources.route import Route, RouteTableError, check
from api.routes.resource_types import RESOURCE_TYPES
from consensus import commands
from consensus.authorization.access import NAMESPACED
from consensus.log.feature_levels import LEVEL, NAMES_PER_NAMESPACE
from consensus.store.tables import NAMESPACED_TABLES
from tests.api.conftest import Client, World
from tests.api.seeding import Seeded
from tests.api.websocket_end import WebsocketDisconnectError

ROUTES = all_routes()
SCOPED = [route for route in ROUTES if route.required_permission.resource in NAMESPACED]
OF_BACKUPS = [route for route in SCOPED if route.path.startswith("/backups/")]
"""They need a repository, so test_backup_scopes.py tests them."""
NEEDS_NODE_ACCESS = ("POST /volumes/{volume_name}/share",)
"""The writes in a namespace that give it a folder of a node."""
STREAMS = ("GET /stream/events",)


async def scoped(world: Any, *permissions: tuple[str, str, str], name: str = "nora") -> Client:
    """A client whose user has a role with `permissions`, each a verb, resource and scope."""
    admin = Client(world, await world.login())
    granted = [{"verb": verb, "resource": resource, "scope": scope} for verb, resource, scope in permissions]
    assert (await admin.send("POST", "/roles", {"name": name, "permissions": granted}))[0] == 201
    body = {"username": name, "password": f"{name}-password", "role": name}
    assert (await admin.send("POST", "/users", body))[0] == 201
    return Client(world, await world.login(name))


OURS = ("*", "*", "namespace/ours")
ROW_IN_BODY = {"/scale": 404, "/restart": 404, "/deployments": 404, "/volumes/delete": 404, "/backup-schedules": 404}
ROW_IN_BODY["/domains/{domain}"] = 404
"""The statuses of routes whose body names a row, if there is none."""
NAMESPACE_IN_PATH = ("/stacks/{stack_name}/availability",)


async def status_of(client: Client, route: Route, seeded: Seeded) -> tuple[int, str]:
    """The status and text of the response."""
    path = seeded.path(route)
    if seeded.key(seeded.app) != seeded.app and (route.place is not None or not route.reads):
        path += f"?namespace={seeded.namespace}"
    body = None if route.reads else seeded.body(route)
    # HEAD gets the same status as GET without starting a stream.
    method = "HEAD" if route.reads and route.listing is None else route.method
    answer = await client._client.open(
        "/api" + path, method=method, headers=client.headers, **({} if body is None else {"json": body})
    )
    return int(answer.status_code), str(await answer.get_data(as_text=True))


@pytest.mark.slow
@pytest.mark.parametrize("route", [route for route in SCOPED if route not in OF_BACKUPS], ids=lambda route: route.name)
@pytest.mark.parametrize("level", [pytest.param(NAMES_PER_NAMESPACE - 1, marks=pytest.mark.soak), LEVEL])
async def test_every_route_keeps_a_scoped_permission_within_its_scope(world: Any, route: Route, level: int) -> None:
    ours, theirs = await Seeded(world, "ours").make(), await Seeded(world, "theirs").make()
    for seeded in (ours, theirs) if route.path.startswith("/databases") else ():
        await seeded.add_database()
    for seeded in (ours, theirs) if route.path == "/operations" else ():
        await seeded.add_rollout()
    client = await scoped(world, OURS)
    before = world.fsm.state
    status, text = await status_of(client, route, theirs)
    names_row = route.place is not None or route.path in NAMESPACE_IN_PATH
    if names_row or not route.reads:
        # A row elsewhere is answered as a missing one. What would be created elsewhere is refused.
        expected = 404 if names_row else ROW_IN_BODY.get(route.path, 403)
        if route.name == "POST /backup-schedules" and level < NAMES_PER_NAMESPACE:
            # The request names no namespace, so its volume is missing in the client's own.
            expected = 400
        assert status == expected, (status, text)
        if text:
            message = json.loads(text)["error"]["message"]
            refusal = f"this needs permission {route.permission} in namespace/theirs"
            assert message.removeprefix("volume: ").startswith(refusal if expected == 403 else "there is no "), message
        for table in NAMESPACED_TABLES:
            assert getattr(world.fsm.state, table) == getattr(before, table)
    else:
        # Templates belong to no namespace, and this cluster has none.
        assert status == (404 if "{template_name}" in route.path else 200)
        assert "theirs" not in text
        if route.listing is not None:
            assert "ours" in text
            assert json.loads(text)["data"]["total"] == json.loads(text)["data"]["pagination"]["total"] > 0
    if route.media_type != "application/json":
        return
    status, text = await status_of(client, route, ours)
    assert (status == 403) == (route.name in NEEDS_NODE_ACCESS), text


async def test_objects_outside_namespaces_need_an_unscoped_permission(world: Any) -> None:
    await Seeded(world, "ours").make()
    client = await scoped(world, OURS)
    for path in ("/nodes", "/cluster", "/users", "/audit", "/security/network-policies", "/metrics"):
        assert (await client.request("GET", path))[0] == 403
    hot = commands.RaiseAlert(_alert("hot", "node/node-1"))
    await world.propose(hot)
    assert (await client.get("/alerts"))["total"] == 2, "that of its app, and that of its kept copy"
    status, error = await client.send("GET", "/alerts/hot")
    assert (status, error["message"]) == (404, "there is no alert 'hot'")


def _alert(alert_id: str, resource: str) -> Any:
    from consensus.model.alert import Alert, Severity

    return Alert(id=alert_id, severity=Severity.INFO, resource=resource, message="m", created_at_s=1.0)


async def test_names_in_another_namespace_cannot_be_guessed(world: Any) -> None:
    await world.deploy("web", namespace="theirs")
    client = await scoped(world, OURS)
    for name in ("web", "none"):
        status, error = await client.send("GET", f"/apps/{name}?namespace=theirs")
        assert (status, error["message"]) == (404, f"there is no app 'theirs/{name}'")
    assert (await client.send("GET", "/apps/none?namespace=ours"))[0] == 404


async def test_a_scope_of_an_unknown_tenant_matches_no_namespace(world: Any) -> None:
    await Seeded(world, "ours").make()
    client = await scoped(world, ("*", "*", "tenant/finance"))
    assert (await client.send("GET", "/apps"))[0] == 403


async def test_a_batch_checks_the_permission_of_each_operation(world: Any) -> None:
    theirs = await Seeded(world, "theirs").make()
    client = await scoped(world, OURS)
    operations = [
        {"method": "POST", "path": "/scale", "body": {"name": theirs.key(theirs.app), "replicas": 1}},
        {"method": "GET", "path": f"/apps/{theirs.app}?namespace=theirs"},
        {"method": "POST", "path": "/deploy", "body": {"name": "x", "image": "x", "namespace": "ours"}},
    ]
    results = (await client.send("POST", "/batch", {"operations": operations}))[1]["results"]
    assert [result["status"] for result in results] == [404, 404, 201]
    both = [operations[2] | {"body": {"name": "y", "image": "x", "namespace": "ours"}}, operations[0]]
    status, error = await client.send("POST", "/batch", {"operations": both, "atomic": True})
    assert (status, error["code"]) == (404, "resource_not_found")
    assert error["message"].startswith("operation 1: there is no app 'theirs/theirs-app'")
    assert "ours/y" not in world.fsm.state.apps


@pytest.mark.parametrize(("level", "name"), [(NAMES_PER_NAMESPACE - 1, "x"), (LEVEL, "ours/x")])
async def test_an_atomic_batch_checks_permissions_on_objects_that_it_creates(world: Any, name: str) -> None:
    """The second operation's namespace is known only after the first one has created the app."""
    client = await scoped(
        world,
        ("create", "apps", "namespace/ours"),
        ("read", "apps", "namespace/ours"),
        ("update", "apps", "namespace/other"),
    )
    operations = [
        {"method": "POST", "path": "/deploy", "body": {"name": "x", "image": "x", "namespace": "ours"}},
        {"method": "POST", "path": "/scale", "body": {"name": name, "replicas": 3}},
    ]
    status, error = await client.send("POST", "/batch", {"operations": operations, "atomic": True})
    assert (status, error["message"].partition(";")[0]) == (
        403,
        "operation 1: this needs permission apps:update in namespace/ours",
    )
    assert not world.fsm.state.apps


async def test_cached_responses_are_not_shared_between_users_of_different_scopes(world: Any, admin: Any) -> None:
    await Seeded(world, "theirs").make()
    client = await scoped(world, OURS)
    assert (await admin.get("/apps"))["total"] == 1
    assert (await client.get("/apps"))["total"] == 0
    assert (await admin.get("/apps"))["total"] == 1


async def test_objects_cannot_refer_to_or_move_to_another_namespace(world: Any, admin: Any) -> None:
    theirs = await Seeded(world, "theirs").make()
    own = {"name": "x", "image": "x", "namespace": "ours"}
    mounts = [{"name": theirs.key(theirs.volume), "mount_path": "/x"}]
    for method, path, fields, expected in (
        ("POST", "/deploy", {"volumes": mounts}, 400),
        ("POST", "/deploy", {"service": theirs.key(theirs.service)}, 400),
        ("POST", "/jobs", {"volumes": mounts}, 400),
        ("PUT", f"/apps/{theirs.app}?namespace=theirs", {"name": theirs.app}, 409),
        ("PUT", f"/jobs/{theirs.job}?namespace=theirs", {"name": theirs.job}, 409),
    ):
        status, error = await admin.send(method, path, own | fields)
        assert (status, "namespace" in error["message"]) == (expected, True), (path, error)


@pytest.mark.parametrize("level", [NAMES_PER_NAMESPACE - 1])
async def test_cluster_wide_names_cannot_refer_to_or_move_to_another_namespace(world: Any, admin: Any) -> None:
    theirs = await Seeded(world, "theirs").make()
    own = {"name": "x", "image": "x", "namespace": "ours"}
    mounts = [{"name": theirs.volume, "mount_path": "/x"}]
    for body in ({**own, "volumes": mounts}, {**own, "service": theirs.service}):
        status, error = await admin.send("POST", "/deploy", body)
        assert (status, "is not in namespace 'ours'" in error["message"]) == (409, True)
    assert (await admin.send("POST", "/jobs", {**own, "volumes": mounts}))[0] == 409
    spec = {"name": theirs.app, "image": "x", "namespace": "ours"}
    status, error = await admin.send("PUT", f"/apps/{theirs.app}", spec)
    assert (status, error["message"].partition(";")[0]) == (409, f"namespace: {theirs.app!r} is in 'theirs'")
    assert (await admin.send("PUT", f"/jobs/{theirs.job}", {**spec, "name": theirs.job}))[0] == 409


async def test_a_node_lists_only_containers_that_the_client_may_read(world: Any) -> None:
    ours, theirs = await Seeded(world, "ours").make(), await Seeded(world, "theirs").make()
    client = await scoped(world, ("read", "nodes", "*"), ("read", "containers", "namespace/ours"))
    shown = [one["id"] for one in (await client.get("/nodes/node-1"))["containers"]]
    assert ours.container in shown
    assert theirs.container not in shown
    assert (await client.send("POST", "/nodes/node-1/maintenance", {"enable": True, "drain": True}))[0] == 403
    await world.propose(commands.SetMaintenance(node_id="node-1", enable=True, drain=True))
    assert "theirs" not in json.dumps(await client.get("/nodes/node-1"))


async def test_a_dry_run_in_another_namespace_is_refused(world: Any) -> None:
    client = await scoped(world, OURS)
    status, error = await client.send("POST", "/deploy?dry_run=true", {"name": "x", "image": "x", "namespace": "b"})
    assert (status, error["code"]) == (403, "permission_denied")


async def test_an_event_socket_sends_only_permitted_events_and_closes_when_the_permission_is_revoked(
    make_world: Any,
) -> None:
    world = make_world(heartbeat_s=0.05)
    await world.found()
    client = await scoped(world, OURS)
    admin = Client(world, await world.login())
    token = client.headers["Authorization"].removeprefix("Bearer ")
    async with world.app.test_client().websocket(f"/api/ws?token={token}&since=e1.0.0") as socket:
        await Seeded(world, "theirs").make()
        await Seeded(world, "ours").make()
        with trio.fail_after(5):
            seen = [await socket.receive()]
            while "ours-alert" not in seen[-1]:
                seen.append(await socket.receive())
            assert not [text for text in seen if "theirs" in text or "node_joined" in text]
            permissions = {"permissions": [{"verb": "read", "resource": "apps"}]}
            assert (await admin.send("PUT", "/roles/nora", permissions))[0] == 200
            with pytest.raises(WebsocketDisconnectError) as caught:
                await _read_on(socket)
            assert caught.value.args == (4401,)


async def test_a_stream_of_one_namespace_stays_open(make_world: Any) -> None:
    """Its user may read more than that namespace."""
    world = make_world(heartbeat_s=0.05)
    await world.found()
    admin = Client(world, await world.login())
    text = b""
    with trio.fail_after(5):
        path = "/api/stream/events?namespace=ours"
        async with world.app.test_client().request(path, headers=admin.headers) as connection:
            await connection.send_complete()
            while text.count(b": heartbeat") < 3 and b"closed" not in text:
                text += await connection.receive()
            world.app.closing.close()
    assert b"closed" not in text


async def _read_on(socket: Any) -> None:
    while True:
        await socket.receive()


async def test_a_graphql_subscription_sends_only_events_of_permitted_namespaces(world: Any) -> None:
    client = await scoped(world, OURS)
    token = client.headers["Authorization"].removeprefix("Bearer ")
    async with world.app.test_client().websocket(
        f"/api/graphql?token={token}", headers={"Sec-WebSocket-Protocol": "graphql-transport-ws"}
    ) as socket:
        await socket.send(json.dumps({"type": "connection_init"}))
        query = 'subscription { events(since: "e1.0.0") { id type data } }'
        await socket.send(json.dumps({"type": "subscribe", "id": "1", "payload": {"query": query}}))
        await Seeded(world, "theirs").make()
        await Seeded(world, "ours").make()
        with trio.fail_after(5):
            text = await socket.receive()
            while "ours-alert" not in text:
                assert "theirs" not in text
                text = await socket.receive()


async def test_exec_in_another_namespace_is_refused(world: Any) -> None:
    theirs, ours = await Seeded(world, "theirs").make(), await Seeded(world, "ours").make()
    token = (await scoped(world, OURS)).headers["Authorization"].removeprefix("Bearer ")
    client = world.app.test_client()
    async with client.websocket(f"/api/containers/{ours.container}/exec?command=true&token={token}") as socket:
        await socket.send(b"")
    async with client.websocket(f"/api/containers/{theirs.container}/exec?command=true&token={token}") as socket:
        with pytest.raises(WebsocketResponseError) as refused:
            await socket.receive()
    assert refused.value.response.status_code == 404
    assert world.containers.command.command == ["true"]


def test_a_route_of_a_namespaced_resource_must_declare_its_namespace() -> None:
    route = next(route for route in ROUTES if route.name == "GET /containers/{container_id}/logs")
    with pytest.raises(RouteTableError, match="does not limit permissions to namespaces"):
        check([replace(route, owner=None)])


VERB_AND_RESOURCE = st.sampled_from([("read", "*"), ("*", "*"), ("read", "apps"), ("read", "containers")])


@pytest.mark.slow
@settings(max_examples=8, deadline=None, phases=[Phase.explicit, Phase.generate])
@given(
    held=st.sets(st.sampled_from(["aa", "bb", "cc"]), min_size=1),
    verb_and_resource=VERB_AND_RESOURCE,
    existing=st.lists(st.sampled_from(["aa", "bb", "cc"]), min_size=1, max_size=3, unique=True),
)
def test_no_read_shows_names_from_outside_the_scope(
    held: set[str], verb_and_resource: tuple[str, str], existing: list[str]
) -> None:
    """Covers all lists, past events, and every GraphQL noun with one level of nesting."""

    async def run() -> None:
        world = World()
        await world.found()
        for namespace in existing:
            await (await Seeded(world, namespace).make()).add_database()
        client = await scoped(world, *((*verb_and_resource, f"namespace/{namespace}") for namespace in sorted(held)))
        outside = [f"{namespace}-" for namespace in {"aa", "bb", "cc"} - held]
        texts = []
        for route in SCOPED:
            if route.reads and "{" not in route.path and route.name not in STREAMS:
                texts.append(await (await client._client.get("/api" + route.path, headers=client.headers)).get_data())
        query = "{" + " ".join(f"{noun.plural} {{ {_fields(noun.plural)} }}" for noun in RESOURCE_TYPES) + "}"
        answer = await client._client.post("/api/graphql", json={"query": query}, headers=client.headers)
        texts.append(await answer.get_data())
        for text in texts:
            assert not [name for name in outside if name in text.decode()], text

    trio.run(run)


def _fields(plural: str) -> str:
    """A GraphQL selection of the noun's scalar fields and those of its nested objects."""
    from graphql import get_named_type, is_object_type

    from api.graphql.schema import schema

    query = schema().query_type
    assert query is not None
    selected = []
    noun: Any = get_named_type(query.fields[plural].type)
    for name, field in noun.fields.items():
        inner: Any = get_named_type(field.type)
        if not is_object_type(inner):
            selected.append(name)
        else:
            scalars = [n for n, f in inner.fields.items() if not is_object_type(get_named_type(f.type))]
            selected.append(f"{name} {{ {' '.join(scalars)} }}")
    return " ".join(selected)
