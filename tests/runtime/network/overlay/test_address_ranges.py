"""Tests that the address ranges of a new cluster do not collide with the machine's own networks."""

import pytest

from runtime.network.overlay.address_ranges import HostNetwork, choose_ranges
from runtime.network.overlay.errors import OverlayError


def _make_host_networks(*subnets: str) -> list[HostNetwork]:
    return [HostNetwork(subnet, "eth0") for subnet in subnets]


@pytest.mark.parametrize(
    ("own", "chosen"),
    [
        ((), ("10.244.0.0/16", "10.245.0.0/16")),
        (("192.168.1.0/24", "172.17.0.0/16"), ("10.244.0.0/16", "10.245.0.0/16")),
        (("10.244.7.0/24",), ("10.246.0.0/16", "10.245.0.0/16")),
        (("10.245.7.9/32",), ("10.244.0.0/16", "10.246.0.0/16")),
        (("10.240.0.0/13",), ("10.248.0.0/16", "10.249.0.0/16")),
        (("10.0.0.0/8",), ("172.16.0.0/17", "172.16.128.0/17")),
    ],
)
def test_default_ranges_avoid_the_machines_networks(own: tuple[str, ...], chosen: tuple[str, str]) -> None:
    assert choose_ranges(_make_host_networks(*own), None, None) == chosen


def test_configured_ranges_are_used_unless_they_contain_a_network_of_the_machine() -> None:
    wide = _make_host_networks("10.0.0.0/8")
    assert choose_ranges(wide, "10.7.0.0/16", "10.8.0.0/20") == ("10.7.0.0/16", "10.8.0.0/20")
    assert choose_ranges([], "10.245.0.0/16", None) == ("10.245.0.0/16", "10.246.0.0/16")
    assert choose_ranges([], None, "10.244.9.0/24") == ("10.246.0.0/16", "10.244.9.0/24")
    with pytest.raises(OverlayError, match=r"service_range: 10\.8\.0\.0/16 contains 10\.8\.3\.0/24, .* \(eth0\)"):
        choose_ranges(_make_host_networks("10.8.3.0/24"), None, "10.8.0.0/16")
    with pytest.raises(OverlayError, match=r"overlay_range: .* set a range that is free"):
        choose_ranges(_make_host_networks("10.0.0.0/8", "172.16.0.0/12"), None, None)
