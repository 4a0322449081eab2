"""Tests that HTTP health checks pass for an app that accepts only its own domains as `Host`."""

import re
import shlex
import time
from contextlib import suppress
from functools import partial

import pytest
import trio

from tests.sim.cluster.test_field_settings import back_up, set_fields
from tests.sim.cluster.test_stack_settings import cluster as cluster
from tests.sim.cluster.test_stack_settings import git as git
from tests.sim.cluster.test_stack_settings import shop as shop

pytestmark = pytest.mark.slow
HOSTS: list[str] = []
"""The `Host` header of each request for /up."""
ADDRESS = re.compile(r"[\d.]+:\d+")


async def serve_allowed_hosts(process):
    """Respond as Django does, with the comma-separated names of ALLOWED_HOSTS. A leading dot allows subdomains."""
    allowed = process.env.get("ALLOWED_HOSTS", "*").split(",")

    async def respond(stream):
        with suppress(trio.BrokenResourceError):
            if request := (await stream.receive_some()).decode():
                host = re.search(r"(?im)^host: (\S+)", request)[1]
                HOSTS.extend([host] * request.startswith("GET /up "))
                is_allowed = any(each in ("*", host) or (each[0] == "." and host.endswith(each)) for each in allowed)
                await stream.send_all(f"HTTP/1.0 {200 if is_allowed else 400} -\r\n\r\n".encode())

    await trio.sleep(float(process.env.get("START_S", 0)))
    async with trio.open_nursery() as nursery:
        for port in process.port_map.values():
            await nursery.start(partial(trio.serve_tcp, respond, port, host=process.address))
        await trio.sleep_forever()


@pytest.fixture(autouse=True)
def program(cluster, monkeypatch):
    monkeypatch.setitem(cluster.programs, "serve", serve_allowed_hosts)


def set_allowed_hosts(shop, hosts, **options):
    return shop.env("set", "--service", "web", f"ALLOWED_HOSTS={hosts}", **options)


def list_replicas(shop, stack=""):
    return [(each["id"], each["restart_count"], each["health"]) for each in shop.app(stack=stack)["containers"]]


def watch_probes():
    """Return the hosts of the probes in the next 100 s, which is long enough to become unhealthy."""
    HOSTS.clear()
    time.sleep(100)
    return [ADDRESS.sub("address", host) for host in HOSTS]


def follow_advice(shop, output, after="Next: "):
    shop.run(*shlex.split(re.search(rf"{after}.*?`hivemind (.*?)`", output)[1]))


def test_a_health_check_uses_the_new_domain_without_a_replica_restart(shop):
    old, new = shop.domain, f"new.{shop.domain}"
    shop.deploy()
    set_allowed_hosts(shop, f"{old},{new}")
    shop.save_domain()
    set_fields(shop, "web", "--health-http", "/up", "--redirect", f"a.{old}={old}")
    replicas = list_replicas(shop)
    assert set(watch_probes()) == {old}

    shop.save_domain(route=f"refused.{old}=80")
    assert set(watch_probes()) == {old}
    shop.run("domain", "rm", old, "-n", shop.name)
    assert watch_probes().count(f"refused.{old}") <= 1
    shop.run("domain", "rm", f"refused.{old}", "-n", shop.name)
    assert watch_probes()[-1] == old
    shop.save_domain(route=f"{new}=80")
    assert set(watch_probes()) == {new}
    assert list_replicas(shop) == replicas

    set_allowed_hosts(shop, new)
    shop.deploy(2)
    shop.run("rollback", shop.name)
    assert set(watch_probes()) == {new}
    assert shop.request("GET", f"/stacks/{shop.name}")["manual_changes"] == []


def test_a_health_check_sends_the_ip_address_as_host_until_a_domain_is_saved(shop):
    set_fields(shop, "web", "--health-http", "/up")
    shop.deploy()
    assert set(watch_probes()) == {"address"}
    assert "add its domain first" in set_allowed_hosts(shop, f".{shop.domain}", fails=True)
    shop.save_domain(route=f"http://*.{shop.domain}=80")
    set_allowed_hosts(shop, f".{shop.domain}")
    assert set(watch_probes()) == {f"www.{shop.domain}"}
    assert f"add www.{shop.domain} to them" in set_allowed_hosts(shop, "typo.example.com", fails=True)


def test_health_checks_pass_in_workers_clones_and_restored_stacks(shop):
    shop.deploy()
    shop.save_domain()
    set_allowed_hosts(shop, shop.domain)
    set_fields(shop, "web", "--health-http", "/up")
    set_fields(shop, "worker", "--extends", "web", "--", "serve", "worker")
    assert shop.app("worker")["health_check"]["disable"]
    set_fields(shop, "worker", "--port", "80", "--health-http", "/up")
    back_up(shop)
    shop.run("stack", "clone", shop.name, f"{shop.name}-copy")
    shop.run("backup", "restore", shop.name, "--yes")
    assert set(watch_probes()) == {shop.domain}
    for stack in (shop.name, f"{shop.name}-copy"):
        assert [each[1:] for each in list_replicas(shop, stack)] == [(0, "healthy")]


@pytest.mark.parametrize("port", [None, 80])
def test_an_existing_health_check_is_unchanged_and_its_suggested_fix_works(shop, port):
    shop.deploy()
    shop.save_domain()
    shop.patch(web={"patch": {"health_check": {"http": {"path": "/up", "port": port}, "retries": 2}}})
    set_fields(shop, "web", "--health-interval", "10s")
    assert set(watch_probes()) == {"address"}

    output = set_allowed_hosts(shop, shop.domain, fails=True)
    first, then = shop.request("GET", f"/stacks/{shop.name}")["next_steps"]
    assert f"`hivemind {shlex.join(first['command'])}`" in output.partition("Next: ")[2].splitlines()[0]
    assert "ALLOWED_HOSTS=VALUE" in then["template"]
    follow_advice(shop, output)
    set_allowed_hosts(shop, shop.domain)
    assert set(watch_probes()) == {shop.domain}
    check = shop.app()["health_check"]
    assert (check["http"].get("port"), check["retries"], check["interval"]) == (port, 2, "10s")


def test_the_advice_for_a_readiness_check_is_to_set_its_host_header(shop):
    shop.deploy()
    shop.save_domain()
    set_allowed_hosts(shop, shop.domain)
    check = 'readiness_check={"http": {"path": "/up"}}'
    set_fields(shop, "web", "--field", check, "--progress-deadline", "30s", "--timeout", "30", "--detach")
    output = shop.run("stack", "wait", shop.name, fails=True)
    name, value = re.search(r"Next: .*the header `(.*?): (.*?)`", output).groups()
    shop.patch(web={"patch": {"readiness_check": {"http": {"path": "/up", "headers": {name: value}}}}})


def test_the_status_shows_the_rejected_health_check_once_a_slow_app_listens(shop):
    shop.deploy()
    shop.save_domain()
    patch = {"health_check": {"http": {"path": "/up"}}, "env": {"ALLOWED_HOSTS": shop.domain, "START_S": "90"}}
    patch["volumes"] = [{"name": "uploads", "mount_path": "/uploads"}]
    shop.request("PATCH", f"/stacks/{shop.name}/settings", {"services": {"web": {"patch": patch}}})
    time.sleep(60)
    assert "all attempts to connect" in shop.run("ps", "-n", shop.name)
    time.sleep(55)
    follow_advice(shop, shop.run("ps", "-n", shop.name), after="GET /up: status 400")
    assert [each[1:] for each in list_replicas(shop)] == [(0, "healthy")]
