"""Tests advertise address detection without a default route, and when the network starts after the daemon."""

import subprocess
import sys
from pathlib import Path

import pytest

_SCRIPT = """
import subprocess, sys, threading
from pathlib import Path
from socket import AF_INET
import trio
from hivemind.system.advertise_address import LOOPBACK, find_physical_address, await_network, own_address

def ip(words):
    subprocess.run(["ip", *words.split()], check=True)

ip("link set lo up")
assert own_address("0.0.0.0") == LOOPBACK
assert own_address("10.0.0.2") == "10.0.0.2"
waiting = threading.Thread(target=trio.run, args=(await_network, "0.0.0.0", "10.0.0.2"))
waiting.start()

for name, address in (("docker0", "172.17.0.1/16"), ("test-card", "169.254.7.7/16"), ("test-br0", "10.0.0.2/24")):
    ip(f"link add {name} type veth peer name {name}-other")
    ip(f"addr add {address} dev {name}")
    ip(f"link set {name} up")
    ip(f"link set {name}-other up")
assert find_physical_address({AF_INET}, Path(sys.argv[1])) == "10.0.0.2"
assert own_address("0.0.0.0") == LOOPBACK and waiting.is_alive()

ip("route add default via 10.0.0.1")
assert own_address("0.0.0.0") == "10.0.0.2"
waiting.join(30)
assert not waiting.is_alive()
"""


@pytest.mark.needs("root")
def test_the_address_of_a_network_card_is_found_without_a_default_route(tmp_path: Path) -> None:
    """`test-br0` is a bridge above a card, and `docker0` one above a container's link."""
    for folder in ("test-card/device", "test-br0/lower_test-card", "docker0/lower_veth1"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "test-br0/lower_test-card/device").mkdir()
    done = subprocess.run(
        ["unshare", "--net", sys.executable, "-c", _SCRIPT, tmp_path], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
