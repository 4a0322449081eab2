"""The hosts' networks are configured as requested, also after a power failure."""

from functools import partial

import pytest

from tests.lab.commands import LabError
from tests.lab.host import Host
from tests.lab.host_network import Firewall, HostNetwork
from tests.lab.lab import Lab
from tests.lab.place import fresh_place
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab


def _responds(client: Host, address: str, port: int) -> bool:
    try:
        client.exec("busybox", "nc", "-w", "1", address, str(port), "-e", "/bin/true")
    except LabError:
        return False
    return True


@pytest.mark.parametrize("firewall", [Firewall.UFW, pytest.param(Firewall.NFTABLES, marks=pytest.mark.soak)])
def test_the_network_configuration_survives_a_power_failure(firewall: Firewall) -> None:
    network = HostNetwork(forwards=False, firewall=firewall, mtu=1450, ipv6=True)
    with Lab(2, engines=False, place=fresh_place("10.244"), network=network) as lab:
        server, client = lab.hosts
        assert server.address.startswith("10.244.")
        server.kill_host()
        server.start_host()
        assert server.exec("cat", "/proc/sys/net/ipv4/ip_forward", "/sys/class/net/eth0/mtu").split() == ["0", "1450"]
        for port in (4483, 8000):
            server.popen(["busybox", "httpd", "-f", "-p", f"[::]:{port}", "-h", "/tmp"])
        for address in (server.address, lab.switch.address6(1)):
            wait_until(partial(_responds, client, address, 4483), 60, "an open port")
            assert not _responds(client, address, 8000)
        server.exec("iptables", "-N", "FOREIGN")
        server.reload_firewall()
        assert "FOREIGN" not in server.exec("iptables-save")
        assert not _responds(client, server.address, 8000)
