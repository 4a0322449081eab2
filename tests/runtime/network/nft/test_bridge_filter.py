"""Tests bridge settings against a fake /sys/class/net, and hairpin mode against the real kernel."""

import subprocess
import sys
from pathlib import Path

import pytest
import trio

from runtime.network.nft.bridge_filter import BridgeConfigurator


class Bridge:
    def __init__(self, links: Path) -> None:
        self.folder = links / "br"
        (self.folder / "bridge").mkdir(parents=True)
        (self.folder / "brif").mkdir()
        for name in ("nf_call_iptables", "nf_call_ip6tables"):
            (self.folder / "bridge" / name).write_text("0\n")

    def add_port(self, name: str) -> None:
        (self.folder / "brif" / name).mkdir()
        self.disable_hairpin(name)

    def disable_hairpin(self, name: str) -> None:
        (self.folder / "brif" / name / "hairpin_mode").write_text("0\n")

    def enable_hairpin(self, name: str) -> None:
        (self.folder / "brif" / name / "hairpin_mode").write_text("1")

    def enabled(self) -> set[str]:
        switches = [*self.folder.glob("bridge/nf_call_*"), *self.folder.glob("brif/*/hairpin_mode")]
        return {s.name if s.parent.name == "bridge" else s.parent.name for s in switches if s.read_text() == "1"}


async def test_new_ports_are_configured_at_once_and_changed_ones_at_the_next_full_check(tmp_path: Path) -> None:
    bridge = Bridge(tmp_path)
    rules = BridgeConfigurator("br", links=tmp_path, enable_hairpin=bridge.enable_hairpin)
    bridge.add_port("veth1")
    assert await rules.ensure_configured(check_all=True) is None
    assert bridge.enabled() == {"nf_call_iptables", "nf_call_ip6tables", "veth1"}
    bridge.add_port("veth2")
    bridge.disable_hairpin("veth1")
    assert await rules.ensure_configured(check_all=False) is None
    assert "veth2" in bridge.enabled()
    assert await rules.ensure_configured(check_all=True) is None
    assert {"veth1", "veth2"} < bridge.enabled()


async def test_a_missing_bridge_is_reported_and_configured_once_it_exists(tmp_path: Path) -> None:
    bridge = Bridge(tmp_path / "later")
    rules = BridgeConfigurator("br", links=tmp_path, enable_hairpin=bridge.enable_hairpin)
    assert await rules.ensure_configured(check_all=True) == "there is no bridge br yet"
    bridge.add_port("veth1")
    bridge.folder = bridge.folder.rename(tmp_path / "br")
    with trio.fail_after(5):
        assert await rules.ensure_configured(check_all=False) is None
    assert bridge.enabled() == {"nf_call_iptables", "nf_call_ip6tables", "veth1"}


def run_in_own_network(program: str, *, timeout_s: float) -> None:
    """Runs Python code in a new network namespace whose links are in /sys. Fails an assertion if the code fails."""
    alone = ["unshare", "--net", "--mount", "sh", "-c", 'mount -t sysfs sysfs /sys && exec "$0" -c "$1"']
    done = subprocess.run(
        [*alone, sys.executable, program], capture_output=True, text=True, check=False, timeout=timeout_s
    )
    assert done.returncode == 0, done.stderr


_SCRIPT = """
import subprocess
from runtime.network.nft.bridge_filter import enable_hairpin

for words in ("link add bridge0 type bridge", "link add port master bridge0 type veth peer name other"):
    subprocess.run(["ip", *words.split()], check=True)
enable_hairpin("port")
assert open("/sys/class/net/bridge0/brif/port/hairpin_mode").read() == "1\\n"
enable_hairpin("none")
enable_hairpin("other")
"""


@pytest.mark.needs("root")
def test_hairpin_mode_is_set_on_a_real_bridge_port() -> None:
    """Links that do not exist or are no bridge port are ignored."""
    run_in_own_network(_SCRIPT, timeout_s=60)
