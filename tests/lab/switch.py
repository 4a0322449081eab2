"""The lab's network: a switch (a bridge in its own namespace) to which all hosts are connected, with fault
injection."""

import re
import signal
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from tests.lab.commands import LabError, in_netns, process_name, run, send_signal
from tests.lab.host_network import HostNetwork
from tests.lab.place import Place

_HERE = Path(__file__).parent
_QUEUE = "66"
_LOSS_STEPS = 10_000
_NO_IPV6 = "net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1"
_FAULTS = """
table bridge lab {
  chain partition { }
  chain loss { }
  chain forward {
    type filter hook forward priority 0; policy accept;
    jump partition
    jump loss
  }
}
"""


class Switch:
    """Hosts are identified by their numbers, from 1. Host K has the address .10+K, and the port pK of the switch."""

    def __init__(self, place: Place, hosts: HostNetwork | None = None) -> None:
        self.place = place
        self.hosts = hosts or HostNetwork()
        self._cable = f"{place.prefix}o"
        self._delays: dict[int, subprocess.Popen[bytes]] = {}

    def address(self, number: int) -> str:
        return f"{self.place.network}.{10 + number}"

    def address6(self, number: int) -> str:
        """A host's IPv6 address, if the hosts have IPv6."""
        return f"fd99::{10 + number:x}"

    def netns(self, number: int) -> str:
        return f"{self.place.prefix}h{number}"

    def up(self) -> None:
        """Creates the switch, and connects this machine to it, so that tests can reach the hosts."""
        place = self.place
        run(["ip", "netns", "add", place.switch])
        in_netns(
            place.switch,
            ["sh", "-e"],
            stdin=f"""
                for table in iptables ip6tables arptables; do
                  sysctl -qw net.bridge.bridge-nf-call-$table=0 2>/dev/null || true
                done
                sysctl -qw net.ipv4.ip_forward=0 {_NO_IPV6}
                # By default it refuses only one DNS query a second, and the hosts wait 5 s for each other answer.
                sysctl -qw net.ipv4.icmp_ratelimit=0
                ip link set lo up
                ip link add br0 type bridge forward_delay 0 stp_state 0
                ip addr add {place.gateway}/24 dev br0
                ip link set br0 up
            """,
        )
        self._nft(_FAULTS)
        run(["ip", "link", "add", self._cable, "type", "veth", "peer", "name", "out", "netns", place.switch])
        in_netns(place.switch, ["ip", "link", "set", "out", "master", "br0", "up"])
        run(["sysctl", "-qw", f"net.ipv6.conf.{self._cable}.disable_ipv6=1"])
        run(["ip", "addr", "add", f"{place.observer}/24", "dev", self._cable])
        run(["ip", "link", "set", self._cable, "up"])

    def plug(self, number: int) -> None:
        """Creates the network namespace of a host, and connects it to the switch."""
        name, port = self.netns(number), f"p{number}"
        run(["ip", "netns", "add", name])
        cable = ["type", "veth", "peer", "name", "eth0", "netns", name]
        run(["ip", "link", "add", port, "netns", self.place.switch, *cable])
        in_netns(self.place.switch, ["ip", "link", "set", port, "master", "br0", "up"])
        in_netns(
            name,
            ["sh", "-e"],
            stdin=f"""
                {"" if self.hosts.ipv6 else f"sysctl -qw {_NO_IPV6}"}
                ip link set lo up
                ip link set eth0 address 02:99:00:00:00:{number:02x} mtu {self.hosts.mtu}
                ip addr add {self.address(number)}/24 dev eth0
                {f"ip addr add {self.address6(number)}/64 dev eth0 nodad" if self.hosts.ipv6 else ""}
                ip link set eth0 up
                ip route add default via {self.place.gateway}
            """,
        )

    def unplug(self, number: int) -> None:
        """Removes what `plug` has created."""
        in_netns(self.place.switch, ["ip", "link", "del", f"p{number}"])
        run(["ip", "netns", "del", self.netns(number)])

    def put_behind_nat(self, number: int, inner: str, *, mtu: int) -> None:
        """Gives the host's address to a router, which translates it 1:1 to `inner`, in a /24 on a link with this MTU.

        The router does not translate the host's own packets to its outer address (no hairpin).
        """
        host, router, outer = self.netns(number), self._router(number), self.address(number)
        gateway = f"{inner.rpartition('.')[0]}.1"
        run(["ip", "netns", "add", router])
        in_netns(host, ["ip", "link", "set", "eth0", "netns", router])
        in_netns(
            router,
            ["sh", "-e"],
            stdin=f"""
                ip addr add {outer}/24 dev eth0
                ip link set eth0 up
                ip route add default via {self.place.gateway}
                ip link add inside mtu {mtu} type veth peer name eth0 mtu {mtu} netns {host}
                ip addr add {gateway}/24 dev inside
                ip link set inside up
                sysctl -qw net.ipv4.ip_forward=1
                iptables -t nat -A PREROUTING -i eth0 -d {outer} -j DNAT --to-destination {inner}
                iptables -t nat -A POSTROUTING -o eth0 -s {inner} -j SNAT --to-source {outer}
            """,
        )
        script = f"ip addr add {inner}/24 dev eth0; ip link set eth0 up; ip route add default via {gateway}"
        in_netns(host, ["sh", "-ec", script])

    def _router(self, number: int) -> str:
        return f"{self.place.prefix}r{number}"

    def add_tap(self, number: int) -> str:
        """Creates the port of a virtual machine, in the switch's namespace, and returns its name."""
        port = f"p{number}"
        in_netns(self.place.switch, ["ip", "tuntap", "add", port, "mode", "tap"])
        in_netns(self.place.switch, ["ip", "link", "set", port, "master", "br0", "up"])
        return port

    def boot(self, number: int) -> None:
        """Sets a host's network up as after each start of the machine, before its engine starts."""
        in_netns(self.netns(number), ["sysctl", "-qw", f"net.ipv4.ip_forward={int(self.hosts.forwards)}"])
        self._load_firewall(number)

    def reload_firewall(self, number: int) -> None:
        """Deletes all rules, including those of other programs, and restores the firewall's own, as many firewalls
        do."""
        in_netns(self.netns(number), ["nft", "flush", "ruleset"])
        self._load_firewall(number)

    def _load_firewall(self, number: int) -> None:
        in_netns(self.netns(number), ["sh", "-e"], stdin=self.hosts.firewall_script())

    def plugged(self) -> int:
        """The highest number of a host whose network namespace exists; 0 if there is none."""
        names = [path.name for path in Path("/run/netns").glob(f"{self.place.prefix}h*")]
        return max((int(name.removeprefix(f"{self.place.prefix}h")) for name in names), default=0)

    def forget_host_state(self, number: int) -> None:
        """Removes all interfaces and rules that programs on the host created, as a power failure does."""
        name = self.netns(number)
        links = in_netns(name, ["ip", "-o", "link"], check=False)
        for link in re.findall(r"^\d+: ([^:@]+)", links, re.MULTILINE):
            if link not in ("lo", "eth0"):
                in_netns(name, ["ip", "link", "del", link], check=False)
        in_netns(name, ["nft", "flush", "ruleset"], check=False)

    def down(self, numbers: Iterable[int]) -> None:
        """Removes the switch and the hosts' network namespaces."""
        for number in numbers:
            self._stop_delay(number)
            for name in (self.netns(number), self._router(number)):
                run(["ip", "netns", "del", name], check=False)
        run(["ip", "link", "del", self._cable], check=False)
        run(["ip", "netns", "del", self.place.switch], check=False)

    def has_port(self, number: int) -> bool:
        return bool(in_netns(self.place.switch, ["ip", "-o", "link", "show", f"p{number}"], check=False).strip())

    def set_port(self, number: int, up: bool) -> None:
        in_netns(self.place.switch, ["ip", "link", "set", f"p{number}", "up" if up else "down"])

    def partition(self, side: Iterable[int], other: Iterable[int]) -> None:
        """Drops all frames between the two sides until `unpartition`. Several partitions can be in force at once."""
        others = list(other)
        for a in side:
            for b in others:
                for source, target in ((a, b), (b, a)):
                    self._nft(f"add rule bridge lab partition iifname p{source} oifname p{target} drop")

    def block_udp(self, port: int, side: int, other: int) -> None:
        """Drops all UDP datagrams to this port between two hosts until `unpartition`."""
        for source, target in ((side, other), (other, side)):
            self._nft(f"add rule bridge lab partition iifname p{source} oifname p{target} udp dport {port} drop")

    def unpartition(self) -> None:
        self._nft("flush chain bridge lab partition")

    def loss(self, number: int, percent: float) -> None:
        """Drops a random share of the frames from and to the host; 0 ends the fault."""
        rules = in_netns(self.place.switch, ["nft", "-a", "list", "chain", "bridge", "lab", "loss"])
        for handle in re.findall(rf'"p{number}".*handle (\d+)', rules):
            self._nft(f"delete rule bridge lab loss handle {handle}")
        if percent > 0:
            dropped = round(percent * _LOSS_STEPS / 100)
            condition = f"numgen random mod {_LOSS_STEPS} < {dropped}" if percent < 100 else ""
            for side in ("iifname", "oifname"):
                self._nft(f"add rule bridge lab loss {side} p{number} {condition} drop")

    def delay(self, number: int, delay_ms: float, jitter_ms: float = 0, loss_percent: float = 0) -> None:
        """Delays packets that arrive at the host; 0 ends the fault. Requires gcc and libnetfilter-queue-dev."""
        self._stop_delay(number)
        if not (delay_ms or jitter_ms or loss_percent):
            return
        program = self._delay_program()
        argv = [str(program), _QUEUE, str(delay_ms), str(jitter_ms), str(loss_percent)]
        process = subprocess.Popen(
            ["nsenter", f"--net=/run/netns/{self.netns(number)}", *argv],
            start_new_session=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
        )
        assert process.stdout is not None
        with process.stdout as answer:
            ready = answer.readline()
        self._delays[number] = process
        if ready != b"ready\n":
            self._stop_delay(number)
            raise LabError(f"delayq did not start on host {number}")
        self._delay_file(number).write_text(str(process.pid))
        in_netns(self.netns(number), _delay_rule("-I"))

    def rate(self, number: int, mbit: float) -> None:
        """Limits the host's outgoing bandwidth; 0 removes the limit."""
        name = self.netns(number)
        in_netns(name, ["tc", "qdisc", "del", "dev", "eth0", "root"], check=False)
        if mbit:
            # With a burst of 64 KiB, the kernel splits large packets, which is otherwise the work of a network card.
            shape = f"tbf rate {mbit}mbit burst 256kb latency 50ms".split()
            in_netns(name, ["tc", "qdisc", "add", "dev", "eth0", "root", *shape])

    def _nft(self, rule: str) -> None:
        in_netns(self.place.switch, ["nft", "-f", "-"], stdin=rule + "\n")

    def _delay_file(self, number: int) -> Path:
        return self.place.root / f"h{number}" / "delayq.pid"

    def _delay_program(self) -> Path:
        program = self.place.root / "delayq"
        if not program.exists():
            run(["gcc", "-O2", "-o", program, _HERE / "delayq.c", "-lnetfilter_queue"])
        return program

    def _stop_delay(self, number: int) -> None:
        pid_file = self._delay_file(number)
        if pid_file.exists():
            in_netns(self.netns(number), _delay_rule("-D"), check=False)
            pid = int(pid_file.read_text())
            if process_name(pid) == "delayq":
                send_signal(pid, signal.SIGTERM)
            pid_file.unlink()
        process = self._delays.pop(number, None)
        if process is not None:
            with suppress(ProcessLookupError):
                process.terminate()
            process.wait()


def _delay_rule(action: str) -> list[str]:
    rule = f"PREROUTING -i eth0 -j NFQUEUE --queue-num {_QUEUE} --queue-bypass"
    return ["iptables", "-t", "mangle", action, *rule.split()]
