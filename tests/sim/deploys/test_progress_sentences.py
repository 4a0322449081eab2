"""Tests the progress messages for a deploy's services."""

import trio

from tests.sim.deploys.world import AFTER_MIGRATION, service


async def collect_sentences(world, services):
    number, seen = (await world.submit(services))["deploy"], set()
    while not (deploy := await world.get(number))["is_final"]:
        seen.update(each["summary"] for each in deploy["services"])
        await trio.sleep(0.5)
    return seen


async def test_progress_of_single_replica_services_omits_the_counts(clock, world):
    for version in (1, 2):
        web = service(version, "slow-5", **AFTER_MIGRATION)
        seen = await collect_sentences(world, {"migrate": service(version, "migrate-5"), "web": web})
        assert seen >= {
            "The migration migrate is running.",
            "The migration migrate has completed.",
            "web waits for migrate.",
            "web is starting.",
        }
        assert not [each for each in seen if " of 1" in each]
    assert "web is up, and is being watched for failures." in seen


async def test_progress_counts_replicas_and_reports_blockers(clock, world):
    await world.deploy({"web": service(1, deploy={"replicas": 3})})
    seen = await collect_sentences(world, {"web": service(2, "slow-5", deploy={"replicas": 3})})
    assert "web is starting (1 of 3 replicas ready)." in seen
    seen = await collect_sentences(world, {"web": service(2, "slow-5"), "api": service(1, "unhealthy")})
    assert "api is not ready yet: the health check fails." in seen
