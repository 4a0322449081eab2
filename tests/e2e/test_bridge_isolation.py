"""Tests network isolation with a non-filtering bridge, flushed or missing rules, and starting containers."""

from functools import partial
from typing import Any

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reach_table import execute, wait_for_table
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

SERVER = {"command": ["httpd", "-f", "-p", "80", "-h", "/etc"], "ports": [{"container_port": 80}]}
SWITCH = "/sys/class/net/hivemind0/bridge/nf_call_iptables"
# Without the module the switch accepts a 1, which has no effect.
UNLOAD = (
    f"echo 0 > {SWITCH} && echo 1 > /run/switch && mount --bind /run/switch {SWITCH}"
    " && echo 0 > /proc/sys/net/bridge/bridge-nf-call-iptables"
)
LOAD = f"umount {SWITCH}; echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables"


def test_isolated_apps_wait_for_a_bridge_that_filters(cluster: LabCluster) -> None:
    node = cluster.node(1)
    here = {**SERVER, "node_affinity": f"node.id={node.name}"}
    cluster.deploy(1, "one", 1, **here)
    node.host.exec("sh", "-c", UNLOAD)
    try:
        wait_until(lambda: "br_netfilter" in str(cluster.get(1, f"/nodes/{node.name}")["conditions"]), 60, "the cause")
        cluster.deploy(1, "two", 1, **here)
        wait_for_table(cluster, {"one": {"one", "two"}, "two": {"one", "two"}})
        body = {"name": "db", "namespace": "shop", "image": "busybox:local", "networks": ["back"], **here}
        cluster.post(1, "/deploy", {**body, "stop_grace_period": "200ms"})
        wait_until(lambda: "no_isolation" in str(cluster.containers(1, "shop/db")), 60, "the reason")
        assert not node.inspect_all(app="shop/db")
    finally:
        node.host.exec("sh", "-c", LOAD)
    cluster.wait_running(1, "shop/db", 1)
    node.host.exec("nft", "flush", "table", "ip", "hivemind")
    wait_for_table(cluster, {"one": {"one", "two"}, "two": {"one", "two"}, "shop/db": {"one", "two", "shop/db"}})


def test_network_isolation_applies_to_init_containers_and_from_the_first_packet(cluster: LabCluster) -> None:
    cluster.deploy(1, "db", 1, networks=["back"], node_affinity=f"node.id={cluster.node(2).name}", **SERVER)
    # The API of another node is outside of the overlay. A name query would wait for the rules, so it comes second.
    escape = f"nc -w 1 {cluster.node(3).address} 4483 < /dev/null && echo escaped"
    first = f"{escape}; nc -w 10 db 80 < /dev/null && echo connected"
    init = {"name": "init", "image": "busybox:local", "command": ["sh", "-c", f"({first}; true) > /shared/init"]}
    shared = {"scratch": [{"name": "shared", "mount_path": "/shared"}]}
    guarded = {"networks": ["back"], "internal": True, "node_affinity": f"node.id={cluster.node(1).name}", **shared}
    plain = cluster.deploy(1, "plain", 3, command=["sh", "-c", f"({first}) > /shared/init; sleep 3600"], **guarded)
    with_init = cluster.deploy(1, "with-init", 1, init_containers=[init | shared], **guarded)
    for container in (*plain, *with_init):
        read = partial(execute, cluster, container, "cat /shared/init")
        wait_until(lambda read=read: "connected" in read(), 60, "the connection within the network")
        assert read().split() == ["connected"]


def test_other_nodes_check_the_containers_of_a_node_without_rules(cluster: LabCluster) -> None:
    host = cluster.node(1).host
    here, there = ({"node_affinity": f"node.id={cluster.node(number).name}"} for number in (1, 2))
    (db,) = cluster.deploy(1, "db", 1, namespace="shop", networks=["back"], **SERVER, **there)
    (friend,) = cluster.deploy(1, "friend", 1, networks=["back"], **here)
    (stranger,) = cluster.deploy(1, "stranger", 1, **here)

    def connects(client: dict[str, Any]) -> bool:
        return "yes" in execute(cluster, client, f"nc -w 2 {db['ip_address']} 80 < /dev/null && echo yes")

    host.exec("sh", "-c", "cp $(which nft) /run/nft && mount --bind /bin/false $(which nft)")
    try:
        host.exec("/run/nft", "delete", "table", "ip", "hivemind")
        path = f"/nodes/{cluster.node(1).name}"
        wait_until(lambda: "no_isolation" in str(cluster.get(2, path)["conditions"]), 60, "the condition")
        wait_until(lambda: not connects(stranger), 30, "the check by the node of the server")
        assert connects(friend)
    finally:
        host.exec("sh", "-c", "umount $(which nft)")
    wait_until(lambda: not cluster.get(2, path)["conditions"], 60, "the rules")
