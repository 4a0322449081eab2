"""Tests netlink changes to the real kernel in a network namespace, and reading the state back."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

_ALONE = ["unshare", "--net", sys.executable, "-c"]
_SCRIPT = """
import subprocess, time
from msgspec.structs import replace
from runtime.network.overlay import reconciler, netlink_writer
from runtime.network.overlay.kernel_state import Route
from runtime.network.overlay.netlink_reader import read_state
from runtime.network.overlay.plan import VXLAN
from tests.runtime.network.overlay.fakes import plan_of

def ip(words):
    subprocess.run(["ip", *words.split()], check=True)

ip("link add eth0 type veth peer name other")
ip("addr add 10.0.0.2/24 dev eth0")
ip("link set eth0 up")
ip("link set other up")
plan = plan_of(3)
peers = [replace(peer, subnet6=f"fd12:0:0:{peer.subnet.split('.')[2]}::/64") for peer in plan.peers]
plan = replace(plan, subnet6="fd12::/64", ranges6=("fd12::/48",), peers=tuple(peers))

def settle():
    for passes in range(8):
        due = reconciler.compute_changes(plan, read_state())
        if not due:
            return
        netlink_writer.apply(due)
    raise AssertionError(due)

settle()
deadline = time.monotonic() + 10
while "inet6 fe80" not in subprocess.check_output(["ip", "addr", "show", VXLAN], text=True):
    assert time.monotonic() < deadline, "this kernel has no IPv6, or the link no address of its own"
assert reconciler.compute_changes(plan, read_state()) == []
assert "via fe80::af4:100" in subprocess.check_output(["ip", "-6", "route", "get", "fd12:0:0:1::7"], text=True)
ip("link add bridge type bridge")
ip("link set other master bridge")
ip("route add 10.99.0.0/24 via 10.0.0.9 dev eth0 onlink proto 72")
ip("route add 10.98.0.0/24 via 10.0.0.9 dev eth0 onlink")
state = read_state()
assert (state.links["other"].master, state.links["eth0"].master) == ("bridge", None)
assert state.links["eth0"].addresses == {"10.0.0.2/24"}
assert {r for r in state.routes if r.link == "eth0"} == {Route("10.99.0.0/24", "10.0.0.9", "eth0", True)}
for link in (VXLAN, "hivemind0"):
    ip(f"link del {link}")
    settle()
    # Other nodes may have a direct route to the tunnel address, on which answers get lost.
    assert "src 10.244.0.1 " in subprocess.check_output(["ip", "route", "get", "10.244.1.7"], text=True)
netlink_writer.apply(reconciler.compute_teardown_changes(read_state()))
assert VXLAN not in read_state().links
assert not read_state().routes
"""


@pytest.mark.needs("root")
def test_link_local_addresses_of_the_kernel_do_not_cause_changes() -> None:
    """A tunnel with an unexpected address is replaced, which would repeat endlessly."""
    done = subprocess.run([*_ALONE, _SCRIPT], capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stderr


_CONCURRENT_IMPORTS = """
import threading
from contextlib import contextmanager
from runtime.network.overlay import netlink_writer
from runtime.network.overlay.errors import OverlayError

@contextmanager
def refused(action):
    raise OverlayError(action)
    yield

netlink_writer._netlink = refused
failed = []
def probe():
    try:
        netlink_writer.add_wireguard("none")
    except OverlayError:
        pass
    except BaseException as error:
        failed.append(error)

threads = [threading.Thread(target=target) for target in (probe, lambda: __import__("pyroute2"), probe)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
assert not failed, failed
"""


def test_pyroute2_can_be_imported_in_several_threads_at_once() -> None:
    """Its modules import each other. When two threads began with different modules, a restarted daemon ended with an
    ImportError."""
    done = subprocess.run(
        [sys.executable, "-c", _CONCURRENT_IMPORTS], capture_output=True, text=True, check=False, timeout=60
    )
    assert done.returncode == 0, done.stderr
