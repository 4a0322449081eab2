"""Tests a stack's deploy history, and rollbacks to its entries."""

from consensus.apply.cluster_image import list_used_digests
from consensus.model.user import Role
from tests.sim.deploys.world import AFTER_MIGRATION, route, service


async def roll_back(world, number, client=None):
    return await (client or world.admin).send("POST", f"/stacks/shop/deploys/{number}/redeploy")


async def test_a_rollback_restores_a_retained_deploy_with_its_secret_and_its_files(clock, world):
    async def deploy(version, services):
        secrets = {"key": {"content": f"value {version}"}}
        await world.deploy(services, compose={"secrets": secrets}, source={"file": f"# {version}"})

    await deploy(1, {"api": service(1), "web": service(1, secrets=[{"source": "key"}], **route())})
    for version in (2, 3):
        await deploy(version, {"api": service(version), "front": service(version, **route())})
    # No app has the first value any more, and it is older than the versions that a secret keeps.
    for number in range(12):
        assert (await world.admin.send("PUT", "/security/secrets/key?namespace=shop", {"value": f"v{number}"}))[
            0
        ] == 200
    status, response = await roll_back(world, 1)
    assert status == 200, response
    assert world.app("front").spec.domains == {"shop.example.com"}
    result = await world.wait(response["deploy"])
    assert (result["status"], result["source"]["kind"], result["source"]["rollback_to"]) == ("succeeded", "rollback", 1)
    assert world.serving() == {"api": {"1"}, "web": {"1"}}
    assert (world.app("web").spec.secrets[0].used_version, world.app("web").spec.domains) == (1, {"shop.example.com"})
    assert (await world.admin.get("/stacks/shop/file"))["file"] == "# 1"
    listed = (await world.admin.get("/stacks/shop/deploys"))["deploys"]
    assert [(each["number"], each["current"]) for each in listed] == [(4, True), (3, False), (2, False), (1, False)]
    query = '{ stack(id: "shop") { deploys { number status current } } }'
    _, body, _ = await world.admin.request("POST", "/graphql", {"query": query})
    assert body["data"]["stack"]["deploys"] == [
        {name: each[name] for name in ("number", "status", "current")} for each in listed
    ]


async def test_a_rollback_does_not_run_an_old_migration(clock, world):
    for version in (1, 2):
        await world.deploy({"migrate": service(version, "migrate-5"), "web": service(version, **AFTER_MIGRATION)})
    _, response = await roll_back(world, 1)
    assert any(each.startswith("migrate has completed") for each in response["warnings"])
    assert (await world.wait(3))["status"] == "succeeded"
    assert (world.serving(), world.migrations) == ({"web": {"1"}}, {"1": 1, "2": 1})


async def test_a_rollback_that_fails_is_rolled_back(clock, world):
    await world.deploy({"web": service(1, **route())})
    await world.deploy({"front": service(2, **route())}, prune=True)
    world.also_broken.add("1")
    await roll_back(world, 1)
    assert (await world.wait(3))["status"] == "rolled_back"
    assert world.serving() == {"front": {"2"}}


async def test_a_rollback_to_a_deploy_has_the_permissions_of_its_caller(clock, world):
    def mounting(version, **more):
        return {"web": service(version), **more}

    agent = service(1, privileged=True, secrets=[{"source": "script"}])
    await world.deploy(mounting(1, agent=agent), compose={"secrets": {"script": {"content": "safe"}}})
    for version in (2, 3):
        await world.deploy(mounting(version))
    operator = await world.add_user("olga", Role.OPERATOR)
    assert (await roll_back(world, 1, operator))[0] == 403
    # The admin's rollback must not give a privileged service what an operator has written.
    assert (await operator.send("DELETE", "/security/secrets/script?namespace=shop"))[0] == 200
    replacement = {"name": "script", "namespace": "shop", "value": "other"}
    assert (await operator.send("POST", "/security/secrets/create", replacement))[0] == 201
    status, error = await roll_back(world, 1)
    assert (status, "--approve 1" in error["message"], world.versions()) == (403, True, {"web": "3"})


async def test_the_history_keeps_ten_deploys_and_ten_successful_code_deploys_with_their_images(clock, world):
    digest = "sha256:" + "a" * 64
    await world.deploy({"api": service(1), "old": service(1, f"good:1@{digest}")})
    await world.deploy({"api": service(2)})
    for _ in range(10):
        await world.deploy({"api": service(2)})
    assert [row.number for row in world.history] == [1, 2, *range(5, 13)]
    assert ("shop", digest) in list_used_digests(world.fsm.state, ["shop"])
    for version in range(13, 25):
        await world.deploy({"api": service(version, "broken")})
    assert [row.number for row in world.history] == [1, 2, 12, *range(15, 25)]
    for number in range(25, 37):
        change = {"services": {"api": {"variables": {"A": str(number)}}}}
        assert (await world.admin.send("PATCH", "/stacks/shop/settings", change))[0] == 200
        assert (await world.wait(number))["status"] == "succeeded"
    assert [row.number for row in world.history] == [1, 2, *range(27, 37)]
    for version in range(37, 46):
        assert ("shop", digest) in list_used_digests(world.fsm.state, ["shop"])
        await world.deploy({"api": service(version)})
    assert [row.number for row in world.history] == [2, *range(36, 46)]
    assert ("shop", digest) not in list_used_digests(world.fsm.state, ["shop"])
    status, error = await roll_back(world, 1)
    assert (status, "the retained ones are: 2, 36" in error["message"]) == (404, True)


async def test_the_history_survives_a_rename_of_the_only_service_and_ends_with_the_stack(clock, world):
    await world.deploy({"web": service(1)})
    await world.deploy({"front": service(2)}, atomic=False, prune=True)
    assert [row.number for row in world.history] == [1, 2]
    await world.submit({"front": service(3, "slow-100")})
    assert (await world.admin.send("DELETE", "/stacks/shop"))[0] == 200
    assert world.history == []
