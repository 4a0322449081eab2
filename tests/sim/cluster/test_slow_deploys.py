"""Tests that deadlines allow the slow starts that a file declares, and that a singleton never runs twice."""

import time
from ipaddress import IPv4Address

import pytest
import trio
import yaml

from runtime.engine.errors import EngineError
from runtime.health import sockets
from runtime.health.port_verdict import ListeningSocket
from runtime.tasks import restart_grace
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SLOW_S = 40
WEB_SOCKETS = [ListeningSocket("tcp", IPv4Address("0.0.0.0"), 80)]
HURRIED = {"x-hivemind": {"progress_deadline": "15s"}}
AFTER_MIGRATION = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}}


class Shop:
    """Containers tell their starts and ends, and take the seconds of their variables START, RUN and STOP."""

    def __init__(self, simulate, folder, monkeypatch):
        self.story, self.ready, self.file = [], set(), folder / "compose.yaml"
        self.cluster = simulate(nodes=1, programs={"work": self.work, "check": self.check})
        monkeypatch.setattr(
            sockets, "list_reachable_sockets", lambda container: WEB_SOCKETS if "web" in container.name else ()
        )

    async def work(self, process):
        name = process.env["NAME"]
        self.story.append(f"{name} starts")
        try:
            await trio.sleep(float(process.env.get("START", 0)))
            self.ready.add(name)
            await trio.sleep(float(process.env.get("RUN", "inf")))
            return int(process.env.get("EXIT", 0))
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(float(process.env.get("STOP", 0)))
            self.story.append(f"{name} ends")

    async def check(self, process):
        return int(process.env["NAME"] not in self.ready)

    def deploy(self, release, status=0, **services):
        base = {"image": "busybox:local", "pull_policy": "never", "restart": "always", "command": ["work"]}
        for name, keys in services.items():
            variables = {"NAME": f"{name}{release}", **{key: str(keys[key]) for key in keys if key.isupper()}}
            services[name] = {**base, **{key: keys[key] for key in keys if not key.isupper()}, "environment": variables}
        self.file.write_text(yaml.safe_dump({"name": "shop", "services": services, "volumes": {"data": {}}}))
        self.story.clear()
        return self.run("stack", "deploy", "-f", str(self.file), "--timeout", "30m", status=status)

    def run(self, *words, status=0):
        done = self.cluster.cli(1, *words, timeout_s=2000)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr


@pytest.fixture
def shop(simulate, tmp_path, monkeypatch):
    return Shop(simulate, tmp_path, monkeypatch)


def make_migration(run_s, **keys):
    return {"restart": "no", "RUN": run_s, **HURRIED, **keys}


def make_health_checked_service(start_s, **keys):
    return {"START": start_s, "healthcheck": {"test": ["CMD", "check"], "interval": "2s", **keys}}


def test_a_migration_may_exceed_the_deadline_while_the_old_services_run(shop):
    waiting = {**HURRIED, **AFTER_MIGRATION}
    services = {
        "web": {**waiting, **make_health_checked_service(8, start_period="1m")},
        "beat": {**HURRIED, "depends_on": ["web"]},
    }
    shop.deploy(1, migrate=make_migration(0), **services)
    assert "awaited until" not in shop.deploy(2, migrate=make_migration(SLOW_S), **services)
    assert shop.story[:3] == ["migrate2 starts", "migrate2 ends", "web2 starts"]
    assert shop.story.index("beat1 ends") < shop.story.index("beat2 starts")
    assert not {"web2 ends", "web1 starts"} & set(shop.story)


def test_the_inherited_health_check_of_a_migration_does_not_restart_it(shop, monkeypatch):
    monkeypatch.setattr(restart_grace, "GRACE_S", 5.0)
    never_healthy = {"test": ["CMD", "false"], "interval": "1s"}
    shop.deploy(1, migrate=make_migration(SLOW_S, restart="on-failure", healthcheck=never_healthy), web=AFTER_MIGRATION)
    assert shop.story == ["migrate1 starts", "migrate1 ends", "web1 starts"]


def test_a_dependency_has_its_own_deadline(shop):
    web = {**HURRIED, "depends_on": {"db": {"condition": "service_healthy"}}}
    shop.deploy(1, db=make_health_checked_service(0), web=web)
    shop.deploy(2, db=make_health_checked_service(SLOW_S, start_period="5m"), web=web)
    assert "web2 starts" in shop.story


@pytest.mark.parametrize(
    "keys",
    [{}, {"deploy": {"update_config": {"order": "stop-first"}}}, {"volumes": ["data:/data"]}],
    ids=["singleton", "stop-first", "only-writer"],
)
def test_a_replica_gets_its_grace_period(shop, keys):
    worker = {**HURRIED, "stop_grace_period": "30m", **keys}
    shop.deploy(1, worker={**worker, "STOP": SLOW_S})
    shop.deploy(2, worker={**worker, **make_health_checked_service(8, start_period="1m")})
    assert shop.story == ["worker1 ends", "worker2 starts"]


def test_a_rollback_waits_for_the_grace_period_and_restores_the_singleton(shop):
    worker = {**HURRIED, "stop_grace_period": "30m"}
    shop.deploy(1, worker=worker)
    output = shop.deploy(
        2, status=1, worker={**worker, **make_health_checked_service(9999, start_period="1h"), "STOP": SLOW_S}
    )
    assert "no progress for 15 s" in output
    assert "fail, too" not in output
    assert shop.story == ["worker1 ends", "worker2 starts", "worker2 ends", "worker1 starts"]


def test_a_worker_with_a_volume_keeps_running_if_its_successor_lacks_an_image(shop):
    shop.deploy(1, worker={"volumes": ["data:/data"]})
    shop.cluster.node(1).engine.pull_error = EngineError("no such image")
    shop.deploy(2, status=1, worker={"volumes": ["data:/data"], "image": "typo:local"})
    assert shop.story == []


@pytest.mark.parametrize(
    ("name", "keys", "overlaps"),
    [
        ("beat", {}, False),
        ("beat", {"expose": ["8000"]}, False),
        ("web", {}, True),
        ("beat", {"deploy": {"update_config": {"order": "start-first"}}}, True),
        ("beat", {"deploy": {"replicas": 2}}, True),
    ],
)
def test_only_a_single_replica_that_does_not_listen_stops_first(shop, name, keys, overlaps):
    services = {name: {"STOP": 3, **keys}}
    shop.deploy(1, **services)
    shop.deploy(2, **services)
    assert shop.story[0] == (f"{name}2 starts" if overlaps else f"{name}1 ends")
    wait_until(lambda: shop.story.count(f"{name}1 ends") == shop.story.count(f"{name}2 starts"), 30, "the old ends")
    shop.story.clear()
    shop.run("stack", "restart", "shop")
    wait_until(lambda: len(shop.story) >= 2, 30, "the restart")
    assert shop.story[0] == (f"{name}2 starts" if overlaps else f"{name}2 ends")
    time.sleep(30)  # simulated
    shop.story.clear()
    shop.deploy(2, **services)
    assert shop.story == []


@pytest.mark.parametrize("given", ["0s", ["1h"]])
def test_an_invalid_progress_deadline_is_refused(shop, given):
    output = shop.deploy(1, status=2, web={"x-hivemind": {"progress_deadline": given}})
    assert "services.web.x-hivemind.progress_deadline: expected" in output
    assert shop.story == []
