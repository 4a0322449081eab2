"""Tests the validation of `overlay.routed_from`."""

import pytest

from consensus.model.overlay_network import OverlaySettings
from consensus.model.setting import get_setting_definitions


@pytest.mark.parametrize(
    ("text", "expected"),
    [("", None), ("none", ()), ("192.0.2.7, FD99:0::/64,192.0.2.7/32", ("192.0.2.7/32", "fd99::/64"))],
)
def test_networks_are_normalized(text: str, expected: tuple[str, ...] | None) -> None:
    assert OverlaySettings(routed_from=text).parse_routed_from() == expected


@pytest.mark.parametrize(
    "value",
    ["all", " ", ",", "10.0.0.1/8", "10.0.0.300", "none,10.0.0.1", "10.0.0.1\n", "fe80::1%eth0", "::ffff:1.2.3.4", 7],
)
def test_invalid_networks_are_refused(value: str | int) -> None:
    with pytest.raises(ValueError, match=r"overlay\.routed_from: expected none, or addresses"):
        get_setting_definitions()["overlay.routed_from"].checked(value)
