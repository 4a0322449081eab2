"""Tests that an app leaves the data of a volume that was deleted by force."""

import pytest

from tests.sim.cluster.test_advice import DB, MOUNT, run_cli
from tests.support.apps import deploy
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_created_again", [False, True])
def test_the_app_continues_on_a_new_volume(simulate, is_created_again):
    cluster = simulate(nodes=1)
    engine = cluster.node(1).engine

    def list_running():
        with cluster.client(1) as client:
            containers = client.get("/api/containers").json()["data"]["containers"]
        return {each["id"] for each in containers if each["status"] == "running"}

    deploy(cluster, 1, {**DB, **MOUNT}, running=False)
    before = wait_until(list_running, 60, poll_s=1)
    (deleted,) = engine.volumes
    run_cli(cluster, 1, "volume", "delete", "data", "-n", "shop", "--force")
    if is_created_again:
        run_cli(cluster, 1, "volume", "create", "data", "-n", "shop")
    wait_until(lambda: list_running() - before and deleted not in engine.volumes, 120, poll_s=1)
    assert len(list_running()) == len(engine.volumes) == 1
