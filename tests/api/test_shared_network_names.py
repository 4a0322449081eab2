"""Tests which stack a name means on a shared network when several stacks have it."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands
from consensus.log.feature_levels import LEVEL, NAME_CLAIMS
from consensus.model.app_spec import AppSpec
from consensus.model.clone import Clone
from consensus.model.deployment import DeploymentAction
from consensus.outcomes import Refusal
from runtime.network.dns import standby_state
from runtime.network.dns.clients import ClientIdentifier
from runtime.network.dns.name_resolution import find_service_key
from tests.api.conftest import Client, World
from tests.api.test_previews import Shop, make_github_event
from tests.api.test_routes_stacks import put_stack

NAME = "postgres"
KINDS = ("service", "hostname", "alias", "container_name", "service and container_name")
each_rival = pytest.mark.parametrize("rival", ["copy", "trial"], ids=["sorts before main", "sorts after main"])


def make_project(kind: str = "", *, networks: tuple[str, ...] = ("backend",), key: str = "server") -> dict[str, Any]:
    """Return a project whose service has `NAME` as a name of this kind, or lacks it if there is no kind."""
    service = {"image": "nginx:1", "networks": {each: {"aliases": [NAME] * (kind == "alias")} for each in networks}}
    service |= {each: NAME for each in ("container_name", "hostname") if each in kind}
    return {
        "services": {NAME if "service" in kind else key: service},
        "networks": {each: {"name": each, "external": True} for each in networks},
    }


class Stacks:
    def __init__(self, world: World, admin: Client) -> None:
        self.world, self.admin = world, admin

    async def deploy(self, stack: str, project: dict[str, Any], **options: Any) -> list[str]:
        """Deploy the project, complete its rollouts, and return the warnings about `NAME`."""
        status, answer = await put_stack(self.admin, project, stack, prune=True, **options)
        assert status < 300, answer
        await self.complete_rollouts()
        return [each for each in answer["warnings"] if "on network" in each and repr(NAME) in each]

    async def complete_rollouts(self) -> None:
        for move in (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE):
            state = self.world.fsm.state
            for key in [app.rollout for app in state.apps.values() if app.rollout]:
                await self.propose(commands.AdvanceDeployment(key, state.deployments[key].version, move))

    async def propose(self, command: Any) -> None:
        outcome = await self.world.propose(command)
        assert not isinstance(outcome, Refusal), outcome

    async def run(self, stack: str, **fields: Any) -> None:
        await self.propose(commands.DeployApp(AppSpec(name=NAME, namespace=stack, image="nginx:1", **fields)))

    def resolve(self, client: str = "site") -> str | None:
        """Return the stack that `NAME` means to the stack `client`. The DNS standby must agree."""
        state, copy = self.world.fsm.state, standby_state.StateCopy()
        app = next(each for each in state.apps.values() if each.spec.namespace == client)
        task = replace(next(iter(state.list_app_tasks(app.name))), revision=app.revision)
        for message in standby_state.encode_updates(state, standby_state.list_keys(state), 1, set()):
            copy.apply(message)
        (key,) = {
            find_service_key(each, NAME, ClientIdentifier(each).make_client_for_task(each, task))
            for each in (state, copy.decode())
        }
        return None if key is None else state.services[key].namespace


@pytest.fixture
def stacks(world: World, admin: Client) -> Stacks:
    return Stacks(world, admin)


@each_rival
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_site_first", [True, False])
@pytest.mark.parametrize("change", ["is created", "joins the network", "adds the name"])
async def test_a_newcomer_does_not_take_a_name(
    stacks: Stacks, rival: str, kind: str, is_site_first: bool, change: str
) -> None:
    if is_site_first:
        await stacks.deploy("site", make_project())
    if change != "is created":
        await stacks.deploy(rival, make_project(kind, networks=("own",)) if "joins" in change else make_project())
    assert await stacks.deploy("main", make_project(kind)) == []
    await stacks.deploy("site", make_project())

    if "container_name" in kind:
        for dry_run in (True, False):
            status, answer = await put_stack(stacks.admin, make_project(kind), rival, dry_run=dry_run)
            assert status == 409
            assert f"stack {rival} cannot use 'postgres' on network backend, because stack main" in answer["message"]
    else:
        for dry_run in (True, False):
            (warning,) = await stacks.deploy(rival, make_project(kind), dry_run=dry_run)
            assert "stack main" in warning
            assert f"postgres.{rival}" in warning
        assert stacks.resolve(rival) == rival
        assert await stacks.deploy(rival, make_project(kind)) == []
    assert await stacks.deploy("main", make_project(kind)) == []
    await stacks.deploy("late", make_project())
    assert [stacks.resolve(each) for each in ("site", "late", "main")] == ["main"] * 3


@each_rival
@pytest.mark.parametrize("fields", [{"networks": ["backend"]}, {}, {"network_mode": "host"}], ids=str)
async def test_a_single_app_does_not_take_a_name(stacks: Stacks, rival: str, fields: dict[str, Any]) -> None:
    for stack, kind in ((rival, ""), ("main", "alias"), ("site", "")):
        await stacks.deploy(stack, make_project(kind))
    await stacks.run(rival, **fields)
    assert stacks.resolve() == "main"


@each_rival
@pytest.mark.parametrize("joiner", ["rival", "site"])
async def test_a_second_network_does_not_change_a_name(stacks: Stacks, rival: str, joiner: str) -> None:
    steps = [(rival, make_project("alias", networks=("other",))), ("main", make_project("alias"))]
    steps += [("site", make_project()), ("site", make_project(networks=("backend", "other")))]
    for stack, project in steps if joiner == "site" else (*steps[1:], steps[0]):
        await stacks.deploy(stack, project)
    assert stacks.resolve() == "main"


@pytest.mark.parametrize(("holder", "rival"), [("main", "copy"), ("copy", "main")])
@pytest.mark.parametrize("change", ["stop", "rename the service", "change the kind", "recreate"])
async def test_the_holder_keeps_a_name_through_its_own_changes(
    stacks: Stacks, holder: str, rival: str, change: str
) -> None:
    for stack, kind in (("site", ""), (holder, "alias"), (rival, "alias")):
        await stacks.deploy(stack, make_project(kind))
    if change == "stop":
        assert (await stacks.admin.send("POST", f"/stacks/{holder}/stop"))[0] == 200
    elif change == "recreate":
        # A restore replaces a stack's apps in this way.
        spec = stacks.world.fsm.state.apps[f"{holder}/server"].spec
        await stacks.propose(commands.Batch([commands.DeleteApp(spec.name), commands.DeployApp(spec)]))
    else:
        project = make_project("alias", key="renamed") if "rename" in change else make_project("container_name")
        assert await stacks.deploy(holder, project) == []
    assert stacks.resolve() == holder


@each_rival
async def test_a_name_that_was_given_up_passes_on_with_a_warning_and_does_not_return(
    stacks: Stacks, rival: str
) -> None:
    for stack, kind in (("site", ""), ("main", "alias"), (rival, "alias")):
        await stacks.deploy(stack, make_project(kind))
    (warning,) = await stacks.deploy("main", make_project())
    assert f"will mean stack {rival}" in warning
    assert stacks.resolve() == rival
    await stacks.deploy("main", make_project("alias"))
    assert stacks.resolve() == rival
    assert await stacks.deploy("main", make_project()) == []

    for stack in ("site", "main", rival):
        assert (await stacks.admin.send("DELETE", f"/stacks/{stack}"))[0] == 200
    assert not stacks.world.fsm.state.name_claims


@each_rival
@pytest.mark.parametrize("level", [NAME_CLAIMS - 1])
async def test_an_upgrade_keeps_the_meaning_of_a_duplicate_name(stacks: Stacks, rival: str) -> None:
    for stack, kind in (("site", ""), ("main", "hostname"), (rival, "hostname")):
        await stacks.deploy(stack, make_project(kind))
    holder = min("main", rival)
    assert stacks.resolve() == holder
    assert not stacks.world.fsm.state.name_claims, "older nodes would not store them"

    facts = replace(stacks.world.fsm.state.nodes["node-1"].facts, feature_level=LEVEL)
    await stacks.propose(commands.StartNode(node_id="node-1", boot_id="b2", facts=facts))
    await stacks.propose(commands.RaiseFeatureLevel(LEVEL))
    assert stacks.resolve() == holder
    for stack in (holder, max("main", rival)):
        assert await stacks.deploy(stack, make_project("container_name")) == []
        assert stacks.resolve() == holder
    await stacks.deploy("a", make_project("alias"))
    assert stacks.resolve() == holder


async def test_a_preview_is_not_refused_and_does_not_block_production(stacks: Stacks) -> None:
    shop = await Shop(stacks.world, stacks.admin).open()
    for stack, kind in (("site", ""), ("shop", "container_name")):
        await stacks.deploy(stack, make_project(kind))
    await shop.send(make_github_event())
    await stacks.deploy("shop-pr-7", make_project("container_name", networks=("backend", "new")))
    await stacks.deploy("shop", make_project("container_name", networks=("backend", "new")))
    assert stacks.resolve() == "shop"


async def test_a_clone_neither_takes_nor_blocks_a_name(stacks: Stacks) -> None:
    await stacks.propose(commands.CreateClone(Clone(namespace="copy", source="main")))
    for stack, kind in (("site", ""), ("copy", "container_name"), ("main", "container_name")):
        assert await stacks.deploy(stack, make_project(kind)) == []
    assert (stacks.resolve(), stacks.resolve("copy")) == ("main", "copy")


@pytest.mark.parametrize(("networks", "status"), [(21, 201), (22, 400)])
async def test_the_claims_of_one_app_are_limited(admin: Client, networks: int, status: int) -> None:
    lists = {"aliases": [f"a{i}" for i in range(100)], "networks": [f"n{i}" for i in range(networks)]}
    assert (await admin.send("POST", "/deploy", {"name": "web", "image": "nginx:1", **lists}))[0] == status


async def test_the_refusal_does_not_name_a_stack_that_the_user_may_not_see(stacks: Stacks) -> None:
    await stacks.deploy("main", make_project("container_name"))
    await stacks.deploy("copy", make_project())
    for path, body in (
        ("/tenants", {"name": "team", "namespaces": ["copy"], "isolation_level": "soft"}),
        ("/tenants/team/members", {"username": "tina", "password": "tina-password", "role": "operator"}),
    ):
        status, answer = await stacks.admin.send("POST", path, body)
        assert status < 300, answer
    member = Client(stacks.world, await stacks.world.login("tina"))
    status, answer = await put_stack(member, make_project("container_name"), "copy")
    assert (status, "because another stack has" in answer["message"], "main" in answer["message"]) == (409, True, False)
