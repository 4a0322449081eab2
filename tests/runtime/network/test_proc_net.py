"""Tests detection of ports in use, with samples of /proc/net and with real sockets."""

import socket
from pathlib import Path

import pytest

from consensus.model.published_port import PublishedPort
from runtime.network.occupied_port_reporter import ports_in_use
from runtime.network.proc_net import parse_listening_tcp_ports, parse_listening_udp_ports

_REST = "00000000:00000000 00:00000000 00000000     0        0 21 1 0000000000000000 100 0 0 10 0"


def _make_proc_net_lines(*sockets: tuple[str, str]) -> list[str]:
    return [f"   {i}: {local} 00000000:0000 {state} {_REST}\n" for i, (local, state) in enumerate(sockets)]


@pytest.mark.parametrize(
    ("local", "bind", "taken"),
    [
        ("00000000:0050", "0.0.0.0", True),
        ("0100007F:0050", "0.0.0.0", True),
        ("0100007F:0050", "127.0.0.1", True),
        ("0100007F:0050", "127.0.0.2", False),
        ("00000000:0050", "127.0.0.2", True),
        ("00000000000000000000000000000000:0050", "127.0.0.2", True),
        ("00000000000000000000000001000000:0050", "0.0.0.0", False),
        ("0000000000000000FFFF00000100007F:0050", "0.0.0.0", True),
        ("0000000000000000FFFF00000100007F:0050", "127.0.0.2", False),
        ("0100007F:0050", "::", True),
        ("00000000000000000000000001000000:0050", "::", True),
    ],
)
def test_only_sockets_on_overlapping_addresses_conflict(local: str, bind: str, taken: bool) -> None:
    expected = [PublishedPort(80, "tcp")] if taken else []
    assert list(parse_listening_tcp_ports(_make_proc_net_lines((local, "0A")), bind)) == expected


def test_connected_sockets_do_not_occupy_a_port() -> None:
    tcp = _make_proc_net_lines(("00000000:0016", "0A"), ("0100007F:0050", "01"))
    assert list(parse_listening_tcp_ports(tcp, "0.0.0.0")) == [PublishedPort(22, "tcp")]
    udp = _make_proc_net_lines(("0100007F:0050", "01"), ("00000000:0035", "07"))
    assert list(parse_listening_udp_ports(udp, "0.0.0.0")) == [PublishedPort(53, "udp")]


@pytest.mark.parametrize(("kind", "protocol"), [(socket.SOCK_STREAM, "tcp"), (socket.SOCK_DGRAM, "udp")])
def test_a_real_socket_conflicts_with_its_own_address_only(kind: socket.SocketKind, protocol: str) -> None:
    first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    with socket.socket(socket.AF_INET, kind) as occupied:
        port = next(number for number in range(first - 1, 1024, -1) if _try_bind(occupied, number))
        if protocol == "tcp":
            occupied.listen()
        assert PublishedPort(port, protocol) in ports_in_use("127.0.0.1")
        assert PublishedPort(port, protocol) not in ports_in_use("127.0.0.9")
    assert PublishedPort(port, protocol) not in ports_in_use("127.0.0.1")


def _try_bind(candidate: socket.socket, port: int) -> bool:
    try:
        candidate.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True
