"""Tests parsing of the kernel's packet log messages: recorded, random and live."""

import struct
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.network.nft.traffic_log import LoggedPacket, parse_logged_packets

LISTEN = """
import sys, trio, trio.testing
from runtime.network.nft import traffic_log
class Log:
    def info(self, event, **fields):
        print(event, *fields.values(), flush=True)
        logged.set()
    def warning(self, event, **fields): print(event, *fields.values(), flush=True)
traffic_log.log = Log()
logged = trio.Event()
async def main():
    with trio.move_on_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(traffic_log.follow, 7)
            await trio.testing.wait_all_tasks_blocked()
            with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as client:
                await client.bind(("127.0.0.1", 4000))
                await client.sendto(b"x", ("127.0.0.2", 5000))
            await logged.wait()
            nursery.cancel_scope.cancel()
trio.run(main)
"""
RULES = """
add table ip t
add chain ip t output { type filter hook output priority 0; }
add rule ip t output udp dport 5000 log prefix "drop web-to-db" group 7
"""


def encode_attribute(kind: int, value: bytes) -> bytes:
    data = struct.pack("=HH", 4 + len(value), kind) + value
    return data + b"\0" * (-len(data) % 4)


def test_a_message_is_parsed() -> None:
    packet = bytes.fromhex("450000280000400040060000") + bytes([10, 244, 0, 2, 10, 244, 1, 3]) + b"\x9c\x40\x00\x50"
    body = b"\x02\0\0\x07" + encode_attribute(10, b"allow web-to-db\0") + encode_attribute(9, packet)
    message = struct.pack("=IHHII", 16 + len(body), 4 << 8, 0, 0, 0) + body
    assert list(parse_logged_packets(message + message)) == 2 * [
        LoggedPacket("allow", "web-to-db", "tcp", "10.244.0.2", 40000, "10.244.1.3", 80)
    ]


@given(st.binary(max_size=200))
def test_random_data_is_ignored(data: bytes) -> None:
    assert all(isinstance(packet, LoggedPacket) for packet in parse_logged_packets(data))


@pytest.mark.lab
@pytest.mark.needs("root", "nft")
def test_packets_logged_by_the_kernel_are_written_to_the_log() -> None:
    script = 'ip link set lo up && printf %s "$1" | nft -f - && exec "$2" -c "$3"'
    argv = ["unshare", "-n", "sh", "-c", script, "sh", RULES, sys.executable, LISTEN]
    done = subprocess.run(argv, text=True, capture_output=True, timeout=60)
    assert done.stdout.split() == [
        "policy_traffic",
        "drop",
        "web-to-db",
        "udp",
        "127.0.0.1",
        "4000",
        "127.0.0.2",
        "5000",
    ]
