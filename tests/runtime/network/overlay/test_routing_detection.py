"""Tests detection of firewalls that allowed other machines to route to containers before version 0.9."""

import pytest

from runtime.network.overlay.routing_detection import may_accept_routed_packets
from tests.runtime.network.overlay.fakes import plan_of

_DOCKER_26 = """-A FORWARD -j DOCKER-USER
-A FORWARD -j HIVEMIND-PUBLISHED
-A FORWARD -o hivemind0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o hivemind0 -j DOCKER
-A FORWARD -i hivemind0 ! -o hivemind0 -j ACCEPT
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A FORWARD -i br-0123456789ab ! -o br-0123456789ab -j ACCEPT
-A DOCKER -d 172.17.0.2/32 ! -i docker0 -o docker0 -p tcp -m tcp --dport 80 -j ACCEPT
-A HIVEMIND-PUBLISHED -d 10.244.0.0/16 -m conntrack --ctstate DNAT -j ACCEPT
"""
_DOCKER_28 = """-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-FORWARD
-A DOCKER-FORWARD -o hivemind0 -j DOCKER
-A DOCKER ! -i hivemind0 -o hivemind0 -j ACCEPT
"""
_UFW = """-A FORWARD -j ufw-before-forward
-A ufw-before-forward -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-forward -p icmp -m icmp --icmp-type 8 -j ACCEPT
-A ufw-before-forward -j ufw-user-forward
"""
_VPN = '-A FORWARD -i wg0 -m comment --comment "not -o eth0 -j DROP" -j ACCEPT\n'
_CASES = {
    "no rules": ("ACCEPT", "", True),
    "only the policy": ("DROP", "", False),
    "Docker 26, accepting": ("ACCEPT", _DOCKER_26, True),
    "Docker 26": ("DROP", _DOCKER_26, False),
    "DOCKER-USER still applies": ("DROP", f"{_DOCKER_26}-A DOCKER-USER -s 192.0.2.7/32 -j ACCEPT\n", False),
    "Docker 26, VPN": ("DROP", _DOCKER_26 + _VPN, True),
    "ufw": ("DROP", _DOCKER_26 + _UFW, False),
    "ufw, one port": (
        "DROP",
        f"{_UFW}-A ufw-user-forward -d 10.244.0.5/32 -p tcp -m tcp --dport 5432 -j ACCEPT\n",
        True,
    ),
    "ufw, another network": ("DROP", f"{_UFW}-A ufw-user-forward -d 192.0.2.0/24 -j ACCEPT\n", False),
    "Docker 28, accepting": ("ACCEPT", _DOCKER_28, True),
    "Docker 28": ("DROP", _DOCKER_28, False),
    "Docker 28, VPN first": ("DROP", _VPN + _DOCKER_28, True),
    "Docker 28, VPN last": ("DROP", _DOCKER_28 + _VPN, False),
    "Docker 28, network of an older Docker": ("ACCEPT", _DOCKER_28.replace("ACCEPT", "DROP"), False),
    "a final reject": ("ACCEPT", "-A FORWARD -j REJECT --reject-with icmp-host-prohibited\n", False),
    "a drop for one link": ("ACCEPT", "-A FORWARD -i eth0 -j DROP\n", True),
    "an exception from a drop": ("ACCEPT", "-A FORWARD -j X\n-A X -s 192.0.2.7/32 -j RETURN\n-A X -j DROP\n", True),
    "closed already": ("ACCEPT", "-A HIVEMIND-ROUTED -j DROP\n", False),
}


@pytest.mark.parametrize(("policy", "rules", "expected"), _CASES.values(), ids=_CASES)
def test_acceptance_of_routed_packets_is_detected(policy: str, rules: str, expected: bool) -> None:
    saved = f"*filter\n:FORWARD {policy} [0:0]\n{rules}COMMIT\n"
    assert may_accept_routed_packets(saved, plan_of(2)) is expected
