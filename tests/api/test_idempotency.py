"""Tests retries with an Idempotency-Key: races, failures, permissions and storage. A second API acts as node-2."""

import copy
import zlib
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from api.app import create_app
from api.dispatch import idempotency
from api.dispatch.idempotency import REPLAYED
from consensus import commands
from consensus.log.errors import OutcomeUnknown
from consensus.log.feature_levels import LEVEL
from consensus.model.request_origin import ONCE_TTL_S
from hivemind.credentials.sealing import MemberKeys
from tests.api.conftest import Client, FakeCluster, World

KEY = {"Idempotency-Key": "k"}
STACK = ("PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "web:1"}}}})
UPDATE = ("PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "web:2"}}}})
ROTATE = ("POST", "/cluster/rotate-ca", None)


@pytest.fixture(autouse=True)
def _short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "RESPONSE_WAIT_S", 0.02)


def add_api(world: World, client: Client, node_id: str = "node-2", **deps: Any) -> tuple[World, Client]:
    other = copy.copy(world)
    other.cluster = FakeCluster()
    other.cluster.node_id = node_id
    other.app = create_app(replace(world.deps, cluster=other.cluster, **deps))
    return other, Client(other, client.headers)


@pytest.mark.parametrize("request_", [UPDATE, ("DELETE", "/stacks/shop", None), ("POST", "/stacks/shop/stop", None)])
async def test_concurrent_attempts_at_two_nodes_are_applied_once_with_the_same_response(
    world: World, admin: Client, request_: Any
) -> None:
    await admin.request(*STACK)
    _, other = add_api(world, admin)
    records, responses = len(world.fsm.state.audit), []

    async def send(client: Client) -> None:
        responses.append((await client.request(*request_, **KEY))[:2])

    async with trio.open_nursery() as nursery:
        for client in (admin, other) * 2:
            nursery.start_soon(send, client)
    assert responses == [(200, responses[0][1])] * 4
    assert len(world.fsm.state.audit) == records + 1


async def test_a_retry_after_a_timeout_gets_the_response_of_the_commit(world: World, admin: Client) -> None:
    class Silent:
        async def propose(self, command: Any, **options: Any) -> None:
            await world.proposer.propose(command, **options)
            raise OutcomeUnknown("no response")

    await admin.request(*STACK)
    _, client = add_api(world, admin, proposer=Silent())
    assert (await client.request(*UPDATE, **KEY))[0] == 504
    checkpoint = world.fsm.state.last_deploys["shop"].id
    await admin.request("DELETE", "/stacks/shop")
    data = (await client.request(*UPDATE, **KEY))[1]["data"]
    assert (data["checkpoint"], data["objects"][0]["change"]) == (checkpoint, "update")
    assert not world.fsm.state.apps


async def test_a_response_that_cannot_be_rebuilt_is_reported_as_lost(world: World, admin: Client) -> None:
    await admin.request(*STACK, **KEY)
    world.fsm.restore(world.fsm.freeze()())
    status, body, _ = await add_api(world, admin)[1].request(*STACK, **KEY)
    assert (status, body["error"]["code"]) == (409, "response_lost")


async def test_a_retry_of_a_no_op_write_changes_nothing(world: World, admin: Client) -> None:
    await admin.request(*STACK)
    first = await admin.request("POST", "/stacks/shop/start", **KEY)
    await admin.request("POST", "/stacks/shop/stop")
    assert (await add_api(world, admin)[1].request("POST", "/stacks/shop/start", **KEY))[:2] == first[:2]
    assert world.fsm.state.stopped_apps


async def test_a_node_without_a_leader_does_not_report_a_failure(world: World, admin: Client) -> None:
    world.cluster.leader_id = None
    assert (await admin.request("DELETE", "/stacks/shop", **KEY))[0] == 503


async def test_a_key_is_bound_to_its_request_until_it_expires(world: World, admin: Client) -> None:
    index = world.fsm.index
    assert (await admin.request(*STACK[:2], STACK[2] | {"dry_run": True}, **KEY))[0] == 200
    assert world.fsm.index == index
    await admin.request(*STACK)
    assert (await admin.request("DELETE", "/stacks/shop", **KEY))[0] == 200
    for request in (STACK, ROTATE, ("DELETE", "/stacks/shop?volumes=true"), ("DELETE", "/stacks/other")):
        assert (await admin.request(*request, **KEY))[0] == 409
    await world.app.responses.flush()
    world.clock.now_s += ONCE_TTL_S
    assert (await Client(world, await world.login()).request(*STACK, **KEY))[0] == 200


@pytest.mark.parametrize("request_", [STACK, ("POST", "/deploy", {"name": "web", "image": "x"})])
async def test_a_retry_needs_the_permissions_of_the_first_request(world: World, request_: Any) -> None:
    first = await Client(world, await world.login("olga")).request(*request_, **KEY)
    for role, status in (("admin", first[0]), ("viewer", 403)):
        await world.propose(commands.UpdateUser(user_id="olga", role=role))
        olga = Client(world, await world.login("olga"))
        for client in (olga, add_api(world, olga)[1]):
            assert (await client.request(*request_, **KEY))[0] == status


async def test_responses_are_stored_encrypted(world: World, admin: Client) -> None:
    keys = MemberKeys(lambda: [bytes(32)])
    node, client = add_api(world, admin, seal=keys.seal, unseal=keys.unseal)
    request = ("POST", "/auth/api-keys", {"name": "ci"})
    secret = (await client.request(*request, **KEY))[1]["data"]["key"].encode()
    await node.app.responses.flush()
    assert secret in zlib.decompress(keys.unseal(world.fsm.state.responses["admin/k"].sealed))
    assert keys.unseal(world.fsm.state.once["admin/k"].context)
    _, without_key = add_api(world, admin, unseal=MemberKeys(lambda: [b"x" * 32]).unseal)
    assert (await without_key.request(*request, **KEY))[0] == 503


async def test_an_oversized_response_is_not_stored(admin: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "MAX_STORED_BYTES", 10)
    assert (await admin.request(*STACK, **KEY))[0] == 200
    assert (await admin.request(*STACK, **KEY))[1]["error"]["code"] == "response_lost"


@pytest.mark.parametrize("end", ["succeeds", "is cancelled", "dies"])
async def test_a_retry_waits_for_external_work_at_another_node(world: World, admin: Client, end: str) -> None:
    started, finish, responses = trio.Event(), trio.Event(), []

    async def rotate() -> str:
        started.set()
        await finish.wait()
        return "first"

    async def retry() -> None:
        responses.append(await other.request(*ROTATE, **KEY))

    holder, first = add_api(world, admin, "node-1", rotate_ca=rotate)
    second, other = add_api(world, admin)
    async with trio.open_nursery() as retrying:
        async with trio.open_nursery() as running:
            running.start_soon(lambda: first.request(*ROTATE, **KEY))
            await started.wait()
            retrying.start_soon(retry)
            await trio.testing.wait_all_tasks_blocked()
            assert not responses
            (finish.set if end == "succeeds" else running.cancel_scope.cancel)()
        if end == "dies":
            second.cluster.members = dict
        else:
            await holder.app.responses.flush()
    assert responses[0][1]["data"]["fingerprint"] == ("first" if end == "succeeds" else "c" * 52)


async def test_an_interrupted_batch_resumes(world: World, admin: Client) -> None:
    class FailsAtApps:
        async def propose(self, command: Any, **options: Any) -> Any:
            if isinstance(command, commands.DeployApp):
                raise OutcomeUnknown("no response")
            return await world.proposer.propose(command, **options)

    _, made = await admin.send("POST", "/auth/api-keys", {"name": "ci"})
    operations = [
        {"method": "DELETE", "path": f"/auth/api-keys/{made['id']}"},
        {"method": "POST", "path": "/deploy", "body": {"name": "web", "image": "x"}},
    ]
    for client, statuses in ((add_api(world, admin, proposer=FailsAtApps())[1], [200, 504]), (admin, [200, 201])):
        _, body, _ = await client.request("POST", "/batch", {"operations": operations}, **KEY)
        assert [each["status"] for each in body["data"]["results"]] == statuses


@pytest.mark.parametrize("level", [5])
async def test_a_key_from_before_the_upgrade_still_is_applied_once(world: World, admin: Client) -> None:
    request = ("POST", "/deploy", {"name": "web", "image": "x"})
    first = await admin.request(*request, **KEY)
    await world.app.responses.flush()
    state = world.fsm.state
    assert (len(state.responses), state.once["admin/k"].context) == (0, b"")
    world.fsm.state = replace(state, cluster=replace(state.cluster, feature_level=LEVEL))
    assert (await admin.request(*request, **KEY))[:2] == first[:2]


async def test_stored_responses_of_several_writes_share_one_log_entry(world: World, admin: Client) -> None:
    index = world.fsm.index
    for name in "abc":
        _, _, headers = await admin.request("POST", "/volumes/create", {"name": name}, **{"Idempotency-Key": name})
        assert REPLAYED not in headers
    assert world.fsm.unanswered.find_transition("admin/a") is not None
    await world.app.responses.flush()
    assert (world.fsm.index, len(world.fsm.state.responses)) == (index + 4, 3)
    assert world.fsm.unanswered.find_transition("admin/a") is None


@pytest.mark.parametrize("is_stored", [True, False])
async def test_a_new_user_does_not_get_the_responses_of_a_deleted_namesake(world, admin, is_stored):
    account = {"username": "ci", "password": "a long password 17"}
    for _ in range(2):
        assert (await admin.request("POST", "/users", account | {"role": "admin"}))[0] == 201
        token = (await Client(world, {}).request("POST", "/auth/login", account))[1]["data"]["token"]
        await Client(world, {"Authorization": f"Bearer {token}"}).request(*STACK, **KEY)
        assert world.fsm.state.apps
        if is_stored:
            await world.app.responses.flush()
        await admin.request("DELETE", "/stacks/shop")
        assert (await admin.request("DELETE", "/users/ci"))[0] == 200
        world.clock.now_s += 1
