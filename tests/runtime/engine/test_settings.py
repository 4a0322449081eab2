"""Tests container settings on real engines."""

import os
from typing import Any

import pytest
import trio

from consensus.model.container_settings import Ulimit
from consensus.model.container_value_parsers import Device
from runtime.engine.errors import EngineError

root = pytest.mark.needs("root")
only_docker = pytest.mark.parametrize("bench", [pytest.param("docker", marks=pytest.mark.docker)], indirect=True)
"""Only there do containers have their own root and namespaces."""


async def output_of(bench: Any, script: str, **fields: Any) -> list[str]:
    """What a container with these settings prints before it ends."""
    async with bench.engine.events(bench.labels) as events:
        engine_id = await bench.engine.create(bench.spec(script, **fields))
        await bench.engine.start(engine_id)
        with trio.fail_after(60):
            async for event in events:
                if event.action == "die":
                    break
    async with bench.engine.logs(engine_id) as lines:
        return [line.text.decode() async for found in lines for line in found]


@root
async def test_process_settings_apply_to_the_container(bench: Any) -> None:
    script = "id -u; id -g; id -G; ulimit -Sn; ulimit -Hn; ulimit -c; pwd; echo $HOSTNAME"
    fields = {
        "user": "65534:65533",
        "group_add": ("4321", "4322"),
        "ulimits": {"nofile": Ulimit(100, 200), "core": Ulimit(0, 0)},
        "workdir": "/srv/work",
        "hostname": "box",
        "init": True,
    }
    uid, gid, groups, *rest, directory, hostname = await output_of(bench, script, **fields)
    assert (uid, gid, set(groups.split())) == ("65534", "65533", {"65533", "4321", "4322"})
    assert rest == ["100", "200", "0"]
    # The process engine's root is a directory of the machine.
    assert directory.endswith("/srv/work")
    assert hostname == "box"


@only_docker
async def test_isolation_settings_apply_to_the_container(bench: Any) -> None:
    script = """
    touch /new 2>/dev/null || echo read-only
    grep -E 'CapEff|NoNewPrivs|Seccomp:' /proc/self/status | cut -f 2
    df -k /dev/shm | tail -n 1 | awk '{print $2}'
    cat /proc/sys/net/core/somaxconn /proc/sys/kernel/msgmax
    test -c /dev/modem && echo modem
    cat /proc/1/comm
    grep Cpus_allowed_list /proc/self/status | cut -f 2; cat /proc/self/oom_score_adj
    readlink /proc/self/fd/0 | cut -d : -f 1
    grep -c 10.9.8.7 /etc/hosts; grep -cE 'gateway$' /etc/hosts
    grep ^search /etc/resolv.conf; grep ^nameserver /etc/resolv.conf
    """
    fields = {
        "read_only": True,
        "cap_drop": ("ALL",),
        "cap_add": ("NET_BIND_SERVICE",),
        "security_opt": ("no-new-privileges=true", "seccomp=unconfined", "systempaths=unconfined"),
        "shm_size_bytes": 8 << 20,
        "sysctls": {"net.core.somaxconn": "77", "kernel.msgmax": "9000"},
        "devices": (Device("/dev/null", "/dev/modem", "rw"),),
        "init": True,
        "cpuset": "0",
        "oom_score_adj": 77,
        "stdin_open": True,
        "memory_limit_bytes": 64 << 20,
        "memswap_bytes": 65 << 20,
        "extra_hosts": {"db": "10.9.8.7", "gateway": "host-gateway"},
        "dns": ("10.9.8.6",),
        "dns_search": ("corp.example",),
    }
    assert await output_of(bench, script, **fields) == [
        "read-only",
        f"{1 << 10:016x}",
        "1",
        "0",
        "8192",
        "77",
        "9000",
        "modem",
        "docker-init",
        "0",
        "77",
        "pipe",
        "1",
        "1",
        "search corp.example",
        "nameserver 10.9.8.6",
    ]


@only_docker
async def test_a_container_can_share_the_host_namespaces(bench: Any) -> None:
    shown = "for kind in net pid ipc; do readlink /proc/self/ns/$kind; done"
    namespaces = await output_of(bench, shown, network="host", pid="host", ipc="host")
    assert namespaces == [os.readlink(f"/proc/self/ns/{kind}") for kind in ("net", "pid", "ipc")]
    assert await output_of(bench, "ls /sys/class/net", network="none") == ["lo"]


@only_docker
async def test_a_rejected_setting_shows_the_engines_message(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec(devices=(Device("/dev/no-such", "/dev/x"),)))
    with pytest.raises(EngineError, match="/dev/no-such"):
        await bench.engine.start(engine_id)
