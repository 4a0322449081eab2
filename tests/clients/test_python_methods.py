"""Every method of the Python clients, over HTTP against the API with the requests of tests/api/valid_requests.py."""

import inspect
from contextlib import aclosing, closing

import msgspec
import pytest
import trio

from hivemind.client import Client, SyncClient, Token, models
from scripts.clients.names import SPECS
from scripts.clients.operations import python_operations
from tests.clients.served import FIRST_EVENT, ROUTES, serve_request

GENERATED = {operation.name: operation for operation in python_operations(ROUTES.values())}
BOTH = pytest.mark.parametrize("kind", [Client, SyncClient])
PATH, BODY, ARCHIVE = sentinel("PATH"), sentinel("BODY"), sentinel("ARCHIVE")
"""Stand for the path of the valid request, its body, and the pieces of an upload."""
RESTART = models.Operation(method="POST", path="/restart", body={"name": "web"})
LOGS = {
    "logs": "GET /containers/{container_id}/logs",
    "app_logs": "GET /apps/{app_name}/logs",
    "stack_logs": "GET /stacks/{stack_name}/logs",
    "run_logs": "GET /jobs/{name}/runs/{run_id}/logs",
}
HANDWRITTEN = {
    **{f"{prefix}{name}": (operation, [], "line 0") for name, operation in LOGS.items() for prefix in ("", "follow_")},
    "login": ("POST /auth/login", ["admin", "admin-password"], "token="),
    "dry_run": ("POST /deploy", [BODY], "DryRun("),
    "app_spec": ("GET /apps/{app_name}/history", [], "nginx"),
    "batch": ("POST /batch", [[RESTART]], "status=200"),
    "join_token": ("GET /cluster/token", [], "hm1."),
    "metrics": ("GET /metrics", [], "hivemind_node_count"),
    "remembered_events": ("GET /events", [], "app_created"),
    "events": ("GET /stream/events", [], "node"),
    "backup": ("GET /cluster/backup", [len], "None"),
    "backup_volume": ("GET /volumes/{volume_name}/backup", [], "zstd"),
    "fetch_kept_files": ("GET /kept-copies/{copy_id}/files/archive", [], "gzip"),
    "backup_kept_copy": ("GET /kept-copies/{copy_id}/backup", [], "zstd"),
    "read_stored_backup": ("GET /backup-schedules/{name}/backups/{backup}", [], "data"),
    "build_image": ("POST /images/build", ["new:1", ARCHIVE], "Step 1"),
    "restore_volume": ("PUT /volumes/{volume_name}/restore", [ARCHIVE], "bytes=7"),
    "sync_volume": ("PUT /volumes/{volume_name}/sync", [ARCHIVE], "complete=True"),
    "read_volume_file": ("GET /volumes/{volume_name}/file", ["/data"], "data"),
    "write_volume_file": ("PUT /volumes/{volume_name}/file", ["/data", ARCHIVE], "size=7"),
    "read_files": ("GET /containers/{container_id}/files", ["/data"], "archive"),
    "write_files": ("PUT /containers/{container_id}/files", ["/data", ARCHIVE], "None"),
    "request": ("GET /apps", ["GET", PATH], "web"),
    "raw": ("GET /apps", ["GET", PATH], "web"),
    "text": ("GET /apps", [PATH], "web"),
    "is_reachable": ("GET /health", [], "True"),
    "get": ("GET /apps", [PATH], "web"),
    "list_of": ("GET /apps", [PATH, "apps", models.App, {}], "web"),
    "post": ("POST /scale", [PATH, BODY], "scaled"),
    "post_and_wait": ("POST /scale", [PATH, BODY], "scaled"),
    "put": ("PUT /apps/{app_name}", [PATH, BODY], "deployment_id"),
    "patch": ("PATCH /domains/{domain}", [PATH, BODY], "web.test"),
    "delete": ("DELETE /apps/{app_name}", [PATH], "deleted"),
    "download": ("GET /cluster/backup", [PATH], "one"),
    "upload": ("PUT /volumes/{volume_name}/restore", [PATH, ARCHIVE], "bytes"),
    "exchange": ("POST /images/build", [PATH, ARCHIVE], "Step 1"),
    "lines": (LOGS["logs"], [PATH], "line 0"),
    "output": (LOGS["logs"], [PATH], "line 0"),
}
"""By method: its operation, its arguments after the variables of the path, and a part of its result."""
KEYWORDS = {"events": {"since": FIRST_EVENT}, "exchange": {"image": "new:1"}}


async def call(kind, server, name, arguments, keywords):
    """Return the result of a method, or the first item of a stream."""
    client = kind(server.url, credentials=Token(server.request.token), retry_for_s=0)
    if kind is SyncClient:
        return await trio.to_thread.run_sync(call_blocking, client, name, arguments, keywords)

    async def read_archive():
        yield b"archive"

    async with client:
        result = getattr(client, name)(*(read_archive() if each is ARCHIVE else each for each in arguments), **keywords)
        if inspect.isawaitable(result):
            return await result
        async with aclosing(result) if inspect.isasyncgen(result) else result as stream:
            return await anext(stream)


def call_blocking(client, name, arguments, keywords):
    with client:
        arguments = [iter([b"archive"]) if each is ARCHIVE else each for each in arguments]
        result = getattr(client, name)(*arguments, **keywords)
        result = closing(result) if inspect.isgenerator(result) else result
        if not hasattr(result, "__enter__"):
            return result
        with result as stream:
            return next(stream)


def make_arguments(operation, request):
    names = [each.partition("=")[0] for each in operation.parameters if each[0] != "*"]
    if operation.route.body in SPECS:
        return [*request.variables[: len(names) - 1], request.body], {}
    in_path, others = names[: len(request.variables)], names[len(request.variables) :]
    # Some released parameters are not named after their fields.
    unmatched = (field for field in operation.fields if field not in others)
    renamed = dict(zip(unmatched, (name for name in others if name not in operation.fields), strict=False))
    keywords = {renamed.get(field, field): value for field, value in (request.body or request.query).items()}
    return request.variables, {name: value for name, value in keywords.items() if name not in in_path}


@BOTH
def test_every_method_has_a_test_call(kind):
    methods = {name for name, _ in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")}
    assert methods == {*GENERATED, *HANDWRITTEN}, "add the method to HANDWRITTEN"


def test_no_method_shadows_another():
    assert len({*GENERATED, *HANDWRITTEN}) == len(list(python_operations(ROUTES.values()))) + len(HANDWRITTEN)


# These methods of SyncClient are translated from those of Client. CI calls its transport by the handwritten ones.
@pytest.mark.parametrize("kind", [Client, pytest.param(SyncClient, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", GENERATED)
async def test_each_generated_method_sends_and_decodes_a_valid_exchange(kind, name):
    operation = GENERATED[name]
    async with serve_request(operation.route.name) as server:
        result = await call(kind, server, name, *make_arguments(operation, server.request))
    server.check_exchange(msgspec.to_builtins(result.items if operation.route.listing else result))


@BOTH
@pytest.mark.parametrize("name", HANDWRITTEN)
async def test_each_handwritten_method_sends_and_decodes_a_valid_exchange(kind, name):
    operation, given, expected = HANDWRITTEN[name]
    async with serve_request(operation) as server:
        request = server.request
        arguments = [request.path if each is PATH else request.body if each is BODY else each for each in given]
        variables = [] if PATH in given else request.variables
        assert expected in repr(await call(kind, server, name, [*variables, *arguments], KEYWORDS.get(name, {})))


@BOTH
async def test_a_filter_may_be_named_like_a_parameter_of_the_transport(kind):
    async with serve_request("GET /volumes") as server:
        assert (await call(kind, server, "volumes", [], {"path": "/none"})).items == []
