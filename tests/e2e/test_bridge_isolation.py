"""A node whose bridge passes packets unfiltered, as without br_netfilter, and rules that another program flushes."""

from __future__ import annotations

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reach_table import wait_for_table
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
