"""Tests that no request or command visits more rows in a cluster that stores ten times as much.

The objects of the requests share their namespaces with the stored ones. A failure names the function that scans; a
lookup in consensus/store/secondary_indexes.py usually replaces the scan.
"""

import random
from pprint import pformat

import pytest
import trio
from msgspec.structs import replace
from structlog.testing import capture_logs

from api.catalog import all_routes
from api.openapi.examples import make_example
from consensus import commands
from consensus.apply import app as apply_app
from consensus.model.tenant import Defaults, Quotas, Tenant
from consensus.replica.state_machine import StateMachine
from consensus.store import secondary_indexes
from tests.api.conftest import Client, World
from tests.api.conftest import user as make_user
from tests.api.seeding import Seeded
from tests.consensus.making import Feed
from tests.consensus.random_commands import random_command
from tests.support.row_visits import count_visits, find_growth, grow
from tests.sweep import documents

SMALL, LARGE = 4, 40
ROUTES = all_routes()
USERS = {"admin": "default", "tina": "crowd"}
"""With their namespaces. Tina only has a tenant, which has quotas."""
BY_CHANCE = {"consensus/model/service.py:free_address", "api/deploy_engine/adapt/free_ports.py:_is_stored"}
"""They try numbers from a hash on, of which more are taken in the larger cluster."""
ABOUT_ALL = {
    "GET /domains": "has no table, and its total is that of the domains which the user may see",
    "GET /namespaces": "likewise",
    "GET /stacks": "likewise",
    "GET /catalog/installed": "likewise",
    "GET /owners": "likewise",
    "GET /backups/stacks": "likewise, and it names all data without a backup",
    "DELETE /users/{user_id}": "names all that acts for the user",
    "GET /stacks/{stack_name}/survival": "places all replicas of its nodes anew, which compete for the same room",
    "GET /nodes/{node_id}/survival": "likewise",
    "POST /cluster/correct-timestamps": "any row can have a timestamp in the future",
    "GET /metrics/targets": "has no pages",
    "POST /tenants/{tenant_id}/suspend": "stops all of the tenant's apps",
    "PUT /tenants/{tenant_id}/quotas": "has the leader look at all of the tenant's apps again",
    "POST /tenants/{tenant_id}/namespaces": "likewise",
    "DELETE /tenants/{tenant_id}": "counts or deletes all that the tenant has",
    "POST /nodes/{node_id}/leave": "names the volumes that stay on the node",
}
"""The requests whose answers or effects are about all rows, with the reason."""
COMMANDS_ABOUT_ALL = {
    "RewindSchedules": "a wrong clock concerns all schedules",
    "ReportReversion": "concerns all volumes of a node",
    "DeleteTenant": "counts or deletes all that the tenant has",
    "DeleteUser": "passes on all that acts for the user",
    "SuspendTenant": "stops all that the tenant runs",
    "AssignNamespace": "has the leader look at all of the tenant's apps again",
    "UpdateTenant": "likewise",
    "CreateTenant": "likewise, for the apps that its namespaces already have",
    "RemoveNode": "concerns all tasks of a node",
    "SetMaintenance": "likewise",
    "BeginRestore": "stops or starts a whole namespace",
    "AdvanceRestore": "likewise",
    "BeginSwap": "likewise",
    "FinishSwap": "likewise",
}


@pytest.fixture(autouse=True)
def _no_tracebacks():
    """The log of an error would print the whole state, which takes minutes."""
    with capture_logs():
        yield


@pytest.fixture(autouse=True)
def _no_tuples(monkeypatch):
    """Lookups keep few keys in a tuple, in which visits are not counted."""
    monkeypatch.setattr(secondary_indexes, "_MAX_TUPLE_MEMBERS", 0)


async def make_snapshots():
    """Return a snapshot of each size, and the objects of each user."""
    world = World(session="first")
    await world.found()
    await world.add_node("node-2")
    tina = replace(make_user("tina", ""), tenant="crowd")
    quotas = Quotas(cpu_limit=999, memory_limit="999G", storage_limit="999G", max_containers=9999, max_services=9999)
    tenant = Tenant(
        id="crowd",
        name="Crowd",
        namespaces=["crowd"],
        resource_quotas=quotas,
        defaults=Defaults(cpu=0.01, memory="8M", volume_size="1M"),
        owner_id="admin",
        created_at_s=1.0,
        updated_at_s=1.0,
    )
    member = commands.SetMember("crowd", "tina", "operator")
    Feed(world.fsm).accepted(commands.CreateTenant(tenant), commands.CreateUser(tina), member)
    seeded = {user: await Seeded(world, namespace).make() for user, namespace in USERS.items()}
    snapshots = []
    for numbers in (range(SMALL), range(SMALL, LARGE)):
        grow(world.fsm, numbers, nodes=["node-2"])
        snapshots.append(world.fsm.freeze()())
    return snapshots, seeded


@pytest.fixture(scope="module")
def prepared_snapshots():
    return trio.run(make_snapshots)


@pytest.fixture
def snapshots(prepared_snapshots):
    return prepared_snapshots[0]


@pytest.fixture
def seeded(prepared_snapshots):
    return prepared_snapshots[1]


async def log_in(snapshots, user):
    """Return a world of each size, with a client."""
    worlds = [World() for _ in snapshots]
    for world, snapshot in zip(worlds, snapshots, strict=True):
        world.fsm.restore(snapshot)
        world.volumes.held |= {("node-1", name): b"data" for name in world.fsm.state.volumes}
    return [(world, Client(world, await world.login(user))) for world in worlds]


async def compare_rows_visited(clients, method, path, body=None, *, undo=False):
    """Return the status of a request, which is the same at both sizes, and the functions that visit more rows.

    A read comes twice, with a write between, and the second one counts.
    """
    statuses, counts = set(), []
    for world, client in clients:
        before, fingerprint = world.fsm.state, world.fsm.fingerprint

        async def send(client=client):
            options = {"headers": client.headers, **({} if body is None else {"json": body})}
            return (await client._client.open(f"/api{path}", method=method, **options)).status_code

        if method in ("GET", "HEAD"):
            await send()
            await world.propose(commands.RestartApp("app-0"))
        with count_visits() as visits:
            statuses.add(await send())
        counts.append(visits)
        if undo:
            world.fsm.state, world.fsm.fingerprint = before, fingerprint
    (status,) = statuses
    return status, {caller: both for caller, both in find_growth(*counts).items() if caller not in BY_CHANCE}


def make_request(route, objects):
    # The user's namespace grows, and a request about a stack may read all of that stack.
    path = objects.path(route, stack_name="stack-0", domain="app-1.test", tenant_id="crowd")
    if route.reads:
        return ("GET", f"{path}?limit=2") if route.listing else ("HEAD", path)
    try:
        body = objects.body(route)
    except KeyError:
        body = None
    return route.method, path, body or (None if route.body is None else make_example(route.body))


@pytest.mark.slow
@pytest.mark.parametrize("user", USERS)
async def test_rows_visited_by_a_route_do_not_grow_with_the_cluster(snapshots, seeded, user):
    clients, growing, accepted = await log_in(snapshots, user), {}, 0
    for route in ROUTES:
        status, growth = await compare_rows_visited(clients, *make_request(route, seeded[user]), undo=True)
        accepted += status < 400
        if growth:
            growing[route.name] = growth
    assert growing.keys() <= ABOUT_ALL.keys(), pformat(growing, width=200)
    assert user != "admin" or growing.keys() == ABOUT_ALL.keys()
    assert accepted > len(ROUTES) * (0.5 if user == "admin" else 0.25), accepted


def list_steps(namespace):
    """Yield what users do, as method, path and body."""
    own = f"namespace={namespace}"
    yield "POST", "/security/secrets/create", {"name": "key", "namespace": namespace, "value": "a"}
    yield "POST", "/config-files", {"name": "page", "namespace": namespace, "content": "a"}
    db = {"name": "db", "namespace": namespace, "image": "x", "networks": [f"{namespace}_back"], "replicas": 2}
    yield "POST", "/deploy", {**db, "volumes": [{"name": "rows", "mount_path": "/data", "per_replica": True}]}
    shop = {
        **db,
        "name": "shop",
        "replicas": 1,
        "ports": [{"container_port": 80, "host_port": 20_000}],
        "routes": [{"domain": "shop.example"}, {"domain": "*.shop.example"}],
        "secrets": [{"name": "key"}],
        "configs": [{"name": "page", "target": "/page"}],
        "volumes": [{"name": "files", "mount_path": "/data"}],
        "depends_on": [{"app": "db"}],
    }
    yield "POST", "/deploy?dry_run=true", shop
    yield "POST", "/deploy", shop
    yield "PATCH", "/volumes/files", {"copies": 2}
    yield "POST", "/scale", {"name": "db", "replicas": 3}
    yield "PUT", "/security/secrets/key", {"value": "b"}
    yield "PUT", "/config-files/page", {"content": "b"}
    yield "PUT", "/apps/shop", {**shop, "image": "y"}
    for path in ("/apps/shop", "/services/shop", "/volumes/files", "/domains/shop.example", "/containers/shop"):
        yield "GET", path, None
    for query in (f"apps?{own}", "apps?name=shop", f"containers?{own}", "containers?app=shop", "apps?order=desc"):
        yield "GET", f"/{query}&limit=2", None
    yield "POST", "/graphql", {"query": '{ app(id: "shop") { name containers { id } } volume(id: "files") { name } }'}
    for verb in ("stop", "start"):
        yield "POST", f"/apps/db/{verb}", None
    yield "POST", "/batch", {"atomic": True, "operations": [{"method": "DELETE", "path": f"/apps/db?{own}"}]}
    for path in ("/apps/shop", "/volumes/files", "/security/secrets/key", "/config-files/page"):
        yield "DELETE", path, None
    objects = [each for each in documents.manifests("cart", 0) if each["kind"] != "PersistentVolume"]
    objects = [each for each in objects if namespace == "default" or each["kind"] != "NetworkPolicy"]
    del objects[2]["spec"]["ports"][0]["nodePort"]
    for some in (objects, objects, objects[2:4]):
        yield "POST", "/manifests", {"objects": some, "namespace": namespace}
    for some in (objects[2:4], objects):
        yield "POST", "/manifests/delete", {"objects": some, "namespace": namespace}
    chart = {"chart": "nginx", "archive": "MQ==", "values": {"extra": True}}
    yield "POST", "/helm/releases", {**chart, "name": "blog", "namespace": namespace}
    yield "PUT", f"/helm/releases/blog?{own}", {**chart, "values": {"image": "y"}}
    yield "GET", f"/helm/releases/blog?{own}", None
    yield "POST", f"/helm/releases/blog/rollback?{own}", None
    yield "DELETE", f"/helm/releases/blog?{own}", None
    project = documents.compose_project("wiki", 20_001)
    if namespace == "crowd":
        for _ in range(2):
            yield "PUT", "/stacks/crowd", {"compose": project}
            project["services"]["web"]["environment"] = {"A": "b"}
        yield "GET", "/stacks/crowd", None
        for verb in ("stop", "start", "restart"):
            yield "POST", f"/stacks/crowd/{verb}", None
        yield "DELETE", "/stacks/crowd?volumes=true", None


@pytest.mark.slow
@pytest.mark.parametrize(("user", "namespace"), USERS.items())
async def test_rows_visited_by_user_workflows_do_not_grow_with_the_cluster(snapshots, user, namespace):
    clients, faults = await log_in(snapshots, user), {}
    for number, (method, path, body) in enumerate(list_steps(namespace)):
        status, growth = await compare_rows_visited(clients, method, path, body)
        if growth or status >= 400:
            faults[f"{number}: {method} {path}"] = status, growth
    assert not faults, pformat(faults, width=200)


def find_growing_commands(snapshots, count):
    """Apply the same random commands at both sizes. Return the growth by the type of command."""
    feeds = [Feed(StateMachine(), session="random") for _ in snapshots]
    for feed, snapshot in zip(feeds, snapshots, strict=True):
        feed.fsm.restore(snapshot)
        # Revisions are indexes of the log.
        feed.fsm.index = 10_000
    rng, growing = random.Random(1), {}
    for _ in range(count):
        command, counts = random_command(rng, feeds[0].state), []
        for feed in feeds:
            with count_visits() as visits:
                feed(command)
            counts.append(visits)
        if growth := {caller: both for caller, both in find_growth(*counts).items() if caller not in BY_CHANCE}:
            growing.setdefault(type(command).__name__, growth)
    return growing


@pytest.mark.slow
def test_rows_visited_by_a_command_do_not_grow_with_the_cluster(snapshots):
    growing = find_growing_commands(snapshots, 1200)
    assert growing.keys() <= COMMANDS_ABOUT_ALL.keys(), pformat(growing, width=200)


@pytest.mark.slow
async def test_a_planted_scan_is_found(snapshots, seeded, monkeypatch):
    def has_dependents(state, spec):
        return any(each.app == spec.name for app in state.apps.values() for each in app.spec.depends_on)

    monkeypatch.setattr(apply_app, "has_dependents", has_dependents)
    status, growth = await compare_rows_visited(
        await log_in(snapshots, "admin"), "POST", f"/apps/{seeded['admin'].app}/stop"
    )
    assert (status, list(growth)) == (200, ["tests/api/test_rows_visited.py:test_a_planted_scan_is_found"])
