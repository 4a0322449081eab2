"""Tests that a service without a health check is ready when it listens, and that this wait never fails a deploy."""

import json
import time
from ipaddress import IPv4Address

import pytest
import trio
from msgspec.structs import replace

from runtime.health import postgres_ping, sockets
from runtime.health.port_verdict import ListeningSocket
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Shop:
    """Its image exposes 8000. A container listens there after `START` seconds, and `listening` has its version."""

    def __init__(self, simulate, folder, patch):
        self.listening, self.gaps, self.file, self.port = {}, [], folder / "compose.yaml", 8000
        self.cluster = simulate(nodes=1, programs={"app": self._serve, "work": self._serve})
        engine = self.cluster.node(1).engine
        ensure_image = engine.ensure_image

        async def add_expose(*arguments, **options):
            return replace(await ensure_image(*arguments, **options), ports=(8000,), command=("app",))

        patch.setattr(engine, "ensure_image", add_expose)
        patch.setattr(sockets, "list_reachable_sockets", self._list_reachable)

    def _list_reachable(self, container):
        port = container.port_map.get(self.port, self.port)
        return [ListeningSocket("tcp", IPv4Address("0.0.0.0"), port)] * (container.name in self.listening)

    async def _serve(self, process):
        await trio.sleep(float(process.env.get("EXIT") or process.env.get("START", "inf")))
        if "EXIT" in process.env:
            return 0
        self.listening[process.spec.name] = process.env["VERSION"]
        try:
            await trio.sleep_forever()
        finally:
            del self.listening[process.spec.name]
            self.gaps += [process.env["VERSION"]] * (not self.listening)

    def deploy(self, version, *flags, **services):
        """Return the seconds that it took. Keys in upper case are variables."""
        for name, keys in services.items():
            variables = {"VERSION": str(version), **{key: str(keys[key]) for key in keys if key.isupper()}}
            services[name] = {
                "image": "app:local",
                "pull_policy": "never",
                "command": ["app"],
                "environment": variables,
            }
            services[name] |= {key: keys[key] for key in keys if not key.isupper()}
        self.file.write_text(json.dumps({"name": "shop", "services": services}))
        return self.run("stack", "deploy", "-f", str(self.file), *flags)

    def run(self, *words):
        began_s = time.monotonic()
        done = self.cluster.cli(1, *words, timeout_s=2000)
        assert done.returncode == 0, done.stdout + done.stderr
        self.output = done.stderr
        return time.monotonic() - began_s

    def read_container(self):
        return json.loads(self.cluster.cli(1, "ps", "-n", "shop", "-o", "json").stdout)[0]


@pytest.fixture
def shop(simulate, tmp_path, monkeypatch):
    return Shop(simulate, tmp_path, monkeypatch)


@pytest.mark.parametrize("keys", [{}, {"command": ["work"], "expose": [8000]}], ids=["image", "expose"])
def test_the_first_start_waits_for_declared_ports(shop, keys):
    shop.deploy(1, app={"START": 30, **keys})
    assert list(shop.listening.values()) == ["1"]


def test_a_new_replica_waits_for_the_ports_of_the_replica_it_replaces(shop):
    app = {"command": ["work"], "x-hivemind": {"progress_deadline": "15s"}}
    shop.deploy(1, app={"START": 1, **app})
    shop.deploy(2, app={"START": 40, **app})
    assert (list(shop.listening.values()), shop.gaps) == (["2"], [])

    shop.run("stack", "stop", "shop")
    shop.run("stack", "start", "shop", "--detach")
    time.sleep(10)  # simulated
    shop.cluster.node(1).kill9()
    shop.cluster.node(1).start()
    time.sleep(10)
    container = shop.read_container()
    assert container["message"] == "nothing listens on 8000 in app-1 yet; waiting up to 240 s"
    wait_until(lambda: not shop.read_container()["message"], 60, "the end of the wait", poll_s=2)
    assert list(shop.listening.values()) == ["2"]


def test_a_port_that_never_opens_delays_one_deploy_and_fails_none(shop):
    worker = {"expose": [8000], "x-hivemind": {"progress_deadline": "15s"}}
    assert 60 <= shop.deploy(1, worker=worker) < 80
    assert shop.deploy(2, worker=worker) < 20
    assert 20 <= shop.deploy(2, "--timeout", "40", worker=worker, other=worker) < 40


@pytest.mark.parametrize(
    ("keys", "warning"),
    [
        ({"START": 1, "PORT": 3000}, "nothing listens on 3000 in web-1; it listens on 8000: "),
        pytest.param({"PORT": 3000}, "in web-1; it listens on no TCP port, or on 127.0.0.1", marks=pytest.mark.soak),
        pytest.param({"START": 30, "PORT": 8000}, "", marks=pytest.mark.soak),
    ],
)
def test_a_web_service_that_never_opens_its_port_deploys_with_a_warning(shop, keys, warning):
    shop.deploy(1, web={"expose": [keys["PORT"]], **keys})
    assert (warning in shop.output, "warning: nothing listens" in shop.output) == (True, bool(warning)), shop.output


def test_a_worker_that_exits_on_purpose_before_the_wait_ends_is_ready(shop):
    shop.deploy(1, worker={"expose": [8000], "restart": "always", "EXIT": 30})
    wait_until(lambda: shop.read_container()["health"]["status"] == "none", 20, "a run without the wait", poll_s=1)
    assert shop.read_container()["unexpected_restarts"] == 0


def test_workers_of_an_image_with_expose_are_not_slowed_down(shop):
    services = {"web": {"START": 1}, "worker": {"command": ["work"]}, "beat": {"ROLE": "beat"}}
    assert max(shop.deploy(version, **services) for version in (1, 2)) < 20


def test_a_postgres_is_not_ready_while_it_rejects_connections(shop, monkeypatch):
    shop.port, rejections = 5432, [True] * 80

    async def is_rejecting(address, port, *, is_postgres):
        await trio.lowlevel.checkpoint()
        return bool(rejections) and rejections.pop()

    monkeypatch.setattr(postgres_ping, "is_rejecting_connections", is_rejecting)
    shop.deploy(1, db={"START": 1, "expose": [5432]})
    assert not rejections
