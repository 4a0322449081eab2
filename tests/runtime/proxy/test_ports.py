"""Tests the check that the proxy's listening ports are free."""

import socket

import pytest

from runtime.proxy.ports import check_port_free, expand_bind_address
from tests.support.addresses import free_port


def test_a_port_must_be_free_at_all_addresses() -> None:
    assert expand_bind_address("10.0.0.5") == ("10.0.0.5",)
    addresses = expand_bind_address("0.0.0.0")
    assert addresses == expand_bind_address("::")
    with socket.socket(socket.AF_INET6 if "::" in addresses else socket.AF_INET) as other:
        port = free_port()
        other.bind((addresses[-1], port))
        other.listen()
        with pytest.raises(OSError, match="in use"):
            check_port_free(addresses, port)
    check_port_free(addresses, port)
