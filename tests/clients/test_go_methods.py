"""Every method of the Go client, over HTTP against the API with the requests of tests/api/valid_requests.py."""

import json
import subprocess
from functools import partial

import pytest
import trio

from scripts.clients.catalog import Member, client_types, is_spelled_out
from scripts.clients.go_types import go_type
from scripts.clients.names import GO
from scripts.clients.operations import go_operations
from scripts.clients.structs import info
from tests.clients.go_toolchain import build_program, make_environment
from tests.clients.served import FIRST_EVENT, ROUTES, find_losses, serve_request
from tests.support.sample_values import list_samples

pytestmark = [pytest.mark.go, pytest.mark.timeout(900)]
GENERATED = {operation.name: operation for operation in go_operations(ROUTES.values())}
SETTERS = {"SetToken", "SetNamespace", "SetRetryFor"}
"""The program calls them before every request."""
LOGS = {
    "Logs": "GET /containers/{container_id}/logs",
    "AppLogs": "GET /apps/{app_name}/logs",
    "StackLogs": "GET /stacks/{stack_name}/logs",
    "RunLogs": "GET /jobs/{name}/runs/{run_id}/logs",
}
HANDWRITTEN = {
    **{f"{prefix}{name}": (operation, [], "line 0") for name, operation in LOGS.items() for prefix in ("", "Follow")},
    "Login": ("POST /auth/login", ["admin", "admin-password"], "'token': 'ey"),
    "LoginWithCode": ("POST /auth/login", ["admin", "admin-password", ""], "'token': 'ey"),
    "DryRun": ("POST /deploy", [{"name": "new", "image": "web:1"}], "new"),
    "AppSpec": ("GET /apps/{app_name}/history", [], "nginx"),
    "Batch": ("POST /batch", [[{"method": "POST", "path": "/restart", "body": {"name": "web"}}]], "200"),
    "JoinToken": ("GET /cluster/token", [], "hm1."),
    "Metrics": ("GET /metrics", [], "hivemind_node_count"),
    "RememberedEvents": ("GET /events", [], "app_created"),
    "Events": ("GET /stream/events", [{"Since": FIRST_EVENT}], "node"),
    "BackupCluster": ("GET /cluster/backup", [], "onetwo"),
    "BackupVolume": ("GET /volumes/{volume_name}/backup", ["gzip"], "gzipdata"),
    "FetchKeptFiles": ("GET /kept-copies/{copy_id}/files/archive", ["/late"], "gzipdata"),
    "BackupKeptCopy": ("GET /kept-copies/{copy_id}/backup", ["gzip"], "gzipdata"),
    "ReadStoredBackup": ("GET /backup-schedules/{name}/backups/{backup}", [], "data"),
    "BuildImage": ("POST /images/build", ["new:1"], "sha256:1"),
    "RestoreVolume": ("PUT /volumes/{volume_name}/restore", [], "'bytes': 7"),
    "SyncVolume": ("PUT /volumes/{volume_name}/sync", [], "'complete': True"),
    "ReadVolumeFile": ("GET /volumes/{volume_name}/file", ["/data"], "data"),
    "WriteVolumeFile": ("PUT /volumes/{volume_name}/file", ["/data"], "'size': 7"),
    "CopyFrom": ("GET /containers/{container_id}/files", ["/data"], "archive"),
    "CopyTo": ("PUT /containers/{container_id}/files", ["/data"], "None"),
    "Do": ("GET /apps", ["GET", "/apps"], "None"),
}
"""By method: its operation, its arguments after the variables of the path, and a part of its result."""


@pytest.fixture(scope="module")
def ask(tmp_path_factory):
    """Sends an order to go/caller, and returns its reply."""
    folder = tmp_path_factory.mktemp("caller")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([build_program(folder, "caller")], env=make_environment(folder), **pipes) as caller:

        def ask(**order):
            print(json.dumps(order), file=caller.stdin, flush=True)
            return json.loads(caller.stdout.readline())

        yield ask


async def call(ask, server, name, arguments):
    order = partial(ask, server=server.url, token=server.request.token, method=name, arguments=arguments)
    reply = await trio.to_thread.run_sync(order)
    assert "error" not in reply, reply["error"]
    return reply["result"]


def make_arguments(operation, request):
    if operation.route.body is None:
        return request.variables
    if not is_spelled_out(operation.route.body):
        if len(operation.parameters) > len(request.variables):
            return [*request.variables, request.body]
        return [{"name": request.variables[0]} | request.body]
    names = operation.parameters[len(request.variables) :]
    unmatched = (field for field in operation.fields if field not in names)
    fields = [name if name in operation.fields else next(unmatched) for name in names]
    return [*request.variables, *map(request.body.get, fields)]


def test_every_method_has_a_test_call(ask):
    assert set(ask()["result"]) == {*GENERATED, *HANDWRITTEN, *SETTERS}, "add the method to HANDWRITTEN"


@pytest.mark.parametrize("name", GENERATED)
async def test_each_generated_method_sends_and_decodes_a_valid_exchange(ask, name):
    operation = GENERATED[name]
    async with serve_request(operation.route.name) as server:
        result = await call(ask, server, name, make_arguments(operation, server.request))
    server.check_exchange(result["Items"] if operation.route.listing else result)


@pytest.mark.parametrize("name", HANDWRITTEN)
async def test_each_handwritten_method_sends_and_decodes_a_valid_exchange(ask, name):
    operation, arguments, expected = HANDWRITTEN[name]
    async with serve_request(operation) as server:
        assert expected in repr(await call(ask, server, name, [*server.request.variables, *arguments]))


def test_each_method_decodes_each_possible_response(ask):
    faults = set()
    for name, operation in GENERATED.items():
        route = operation.route
        for sample in list_samples(route.listing.item if route.listing else route.answer):
            response = {"Items": [sample]} if route.listing else sample
            reply = ask(method=name, response=response)
            problems = [reply["error"]] if "error" in reply else find_losses(response, reply["result"])
            faults.update(f"{name}: {problem}" for problem in problems)
    assert not faults, "\n".join(sorted(faults))


def test_structs_that_share_a_type_agree_on_their_fields():
    """A Go field has one type, so one of the Structs needs another name in scripts/clients/names.py."""
    conflicts = set()
    for name, merged in client_types(ROUTES.values(), GO).items():
        types = {}
        for field in (field for kind in merged.kinds for field in info(kind).fields):
            types.setdefault(field.encode_name, set()).add(go_type(Member(field.encode_name, field.type)))
        conflicts |= {f"{name}.{field}" for field, found in types.items() if len(found) > 1}
    # These are released. `Stack.SetFiles` sends the first; the others decode both kinds of values.
    assert conflicts == {"Stack.source", "Manifests.objects", "UnwantedManifests.objects", "ServiceHealthCheck.command"}
