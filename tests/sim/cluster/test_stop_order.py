"""Tests that a stack's services stop after their dependents, as under docker compose."""

import time

import pytest
import trio
import yaml

from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FLUSH_S = 4


class Shop:
    """`web` needs `api`, which needs `db`. Each container takes FLUSH_S to end."""

    def __init__(self, simulate, folder, nodes=1, places=None, **keys):
        self.story = []
        self.cluster = simulate(nodes=nodes, programs={"flush": self.flush})
        wait_all_voting(self.cluster)
        base = {"image": "busybox:local", "pull_policy": "never", "restart": "always"}
        needs = {"web": ["api"], "api": ["db"], "db": []}
        services = {
            name: {**base, "command": ["flush", name], "depends_on": needed, **keys.get(name, {})}
            for name, needed in needs.items()
        }
        for name, number in (places or {}).items():
            services[name]["deploy"] = {"placement": {"constraints": [f"node.id=={self.cluster.node(number).name}"]}}
        (folder / "compose.yaml").write_text(yaml.safe_dump({"name": "shop", "services": services}))
        self.run("stack", "deploy", "-f", str(folder / "compose.yaml"), "--timeout", "40")

    async def flush(self, process):
        try:
            await trio.sleep_forever()
        finally:
            self.story.append(f"{process.argv[1]} stops")
            with trio.CancelScope(shield=True):
                await trio.sleep(FLUSH_S)
            self.story.append(f"{process.argv[1]} ended")

    def run(self, *words):
        done = self.cluster.cli(1, *words)
        assert done.returncode == 0, done.stdout + done.stderr

    def wait_for(self, event, timeout_s=60):
        wait_until(lambda: event in self.story, timeout_s, event)

    def get(self, path):
        with self.cluster.client(1) as client:
            return client.get(f"/api{path}", params={"namespace": "shop"}).raise_for_status().json()["data"]


IN_ORDER = [f"{name} {event}" for name in ("web", "api", "db") for event in ("stops", "ended")]


@pytest.mark.parametrize(("verb", "mode"), [("stop", "replicated"), ("stop", "global"), ("rm", "replicated")])
def test_dependents_stop_first(simulate, tmp_path, verb, mode):
    shop = Shop(simulate, tmp_path, db={"deploy": {"mode": mode}})
    shop.run("stack", verb, "shop")
    if verb == "rm":
        shop.wait_for("db ended")
    assert shop.story == IN_ORDER


def test_a_service_waiting_to_stop_keeps_its_endpoints_and_a_start_cancels_the_stop(simulate, tmp_path):
    shop = Shop(simulate, tmp_path)
    serving = shop.get("/services/db")["endpoints"]
    shop.run("stack", "stop", "shop", "--detach")
    shop.wait_for("web stops")
    assert serving
    assert shop.get("/services/db")["endpoints"] == serving
    shop.run("stack", "start", "shop")
    time.sleep(60)  # simulated, beyond the bound
    assert shop.story == IN_ORDER[:2]


def test_a_service_does_not_wait_for_dependents_that_keep_running(simulate, tmp_path):
    shop = Shop(simulate, tmp_path)
    shop.run("stop", "shop/db")
    shop.wait_for("db ended", 15)
    assert shop.story == IN_ORDER[4:]


@pytest.mark.soak
@pytest.mark.parametrize("verb", ["stop", "rm"])
@pytest.mark.parametrize(("end", "grace"), [("kill9", "1h"), ("sigterm", "5s")])
def test_an_unreachable_node_does_not_block_the_stop(simulate, tmp_path, verb, end, grace):
    """A lost node is not awaited. One that restarts counts as alive for 60 s, so only the bound ends the wait."""
    shop = Shop(simulate, tmp_path, nodes=3, places={"web": 3, "api": 2, "db": 1}, web={"stop_grace_period": grace})
    getattr(shop.cluster.node(3), end)()
    shop.run("stack", verb, "shop", *(["--detach"] if verb == "stop" else []))
    shop.wait_for("db ended", 55)
    assert [event for event in shop.story if not event.startswith("web")] == IN_ORDER[2:]
