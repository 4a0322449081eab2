"""Tests the firewall verdicts of `doctor` against the kernel's handling of real packets.

The files in `rulesets` are what firewalld 1.3.3 and ufw 0.36.2 of Debian 12 have put into the kernel:

- `firewalld-closed`, `ufw-closed`: as installed, with only SSH open. `ufw-off`: after `ufw disable`.
- `firewalld-ports`: the ports of the manual are open in the zone public, eth1 is in the zone internal, and the
  containers' bridge in Docker's zone. `firewalld-trusted`: the zone trusted also has the source 10.244.0.0/16.
- `ufw-open`: `allow 4483/tcp`, `allow from 192.0.2.0/24 to any port 7946`, `allow in on tailscale0`,
  `allow 80,443/tcp`, `limit 2222/tcp` and `deny 8080/tcp`.
"""

import os
import random
import re
import socket
import subprocess
from contextlib import ExitStack, suppress
from itertools import count, product
from pathlib import Path

import msgspec
import pytest

from hivemind.cluster import known_peers
from hivemind.config import DaemonConfig
from hivemind.machine.doctor_findings import FindingSeverity
from hivemind.machine.firewall import inspection
from hivemind.machine.firewall.packet_simulation import Packet, find_dropping_chains, parse_network
from runtime.network.namespaces import run_in_new_netns
from tests.runtime.network.conftest import own_network  # noqa: F401
from tests.runtime.network.nft.kernel import _first_packet

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("own_network")]

RULESETS = Path(__file__).parent / "rulesets"
NODE, NEIGHBOUR, STRANGER, CONTAINER = "192.0.2.7", "192.0.2.8", "198.51.100.9", "10.244.3.2"
SENDERS = (NEIGHBOUR, STRANGER, CONTAINER)
_LOADERS = {".nft": "nft -f -", ".rules": "iptables-restore", ".rules6": "ip6tables-restore"}


def run_shell(script, stdin="", **options):
    subprocess.run(["sh", "-ec", script], input=stdin, text=True, check=True, **options)


def load_ruleset(name):
    run_shell(_LOADERS[Path(name).suffix], (RULESETS / name).read_text())


def add_link(link="eth0", address=NODE):
    run_shell(
        f"ip link add {link} type veth peer name far; ip address add {address}/24 dev {link}; ip link set {link} up;"
        f" ip link set far up; ip route add default dev {link}"
    )


def check_firewall(*, advertise=NODE, join=(), has_overlay=True, data_dir=Path("unused")):
    config = DaemonConfig(data_dir=data_dir, advertise=advertise, join=tuple((host, 7946) for host in join))
    return inspection.check_firewall(config, has_overlay=has_overlay)


def summarise_findings(found):
    return [(each.level.value, each.text, each.advice) for each in found if each.level is not FindingSeverity.OK]


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch):
    monkeypatch.setattr(inspection, "_find_proxy_ports", list)


@pytest.fixture
def passes_firewall():
    """A function that sends a first packet to the node's link eth0, and returns whether it passed the firewall.

    On one CPU the kernel handles packets in order, so a packet's fate is decided when a later one has arrived.
    """
    with ExitStack() as stack:
        stack.callback(os.sched_setaffinity, 0, cpus := os.sched_getaffinity(0))
        os.sched_setaffinity(0, {min(cpus)})
        home = stack.enter_context(open("/proc/thread-self/ns/net")).fileno()
        senders, source_ports = {}, count(2000)

        def open_raw(protocol):
            kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
            return stack.enter_context(socket.socket(type=kind, proto=socket.getprotobyname(protocol)))

        def set_up():
            run_shell(
                f"ip link add far type veth peer name eth0 address 02:00:00:00:00:07 netns /proc/self/fd/{home};"
                + "".join(f"ip address add {sender}/32 dev far;" for sender in SENDERS)
                + f"ip link set lo up; ip link set far up; ip route add {NODE} dev far;"
                f" ip neighbour add {NODE} lladdr 02:00:00:00:00:07 dev far",
                pass_fds=[home],
            )
            for sender, protocol in product(SENDERS, ("tcp", "udp")):
                senders[sender, protocol] = open_raw(protocol)
                senders[sender, protocol].bind((sender, 0))
            marker = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            marker.bind(("127.0.0.1", 9))
            marker.settimeout(60)
            return marker

        marker = run_in_new_netns(set_up)
        run_shell(f"ip address add {NODE}/24 dev eth0; ip link set eth0 up; ip route add default dev eth0")
        receivers = {protocol: open_raw(protocol) for protocol in ("tcp", "udp")}

        def send(sender, protocol, port):
            packet = _first_packet(protocol, (sender, next(source_ports) % 60000 + 2000), (NODE, port))
            senders[sender, protocol].sendto(packet, (NODE, 0))
            marker.sendto(b"?", marker.getsockname())
            marker.recv(1)
            with suppress(BlockingIOError):
                while not receivers[protocol].recv(100).endswith(packet):
                    pass
                return True
            return False

        # The kernel starts the queues of a new link in the background.
        assert any(send(NEIGHBOUR, "udp", 9) for _ in range(1_000_000))
        yield send


def assert_verdicts_match_kernel(arrives, ports, context=""):
    """Assert that no verdict contradicts the kernel. Return the verdicts: open, closed or doubt."""
    tables, verdicts = inspection._read_firewall_tables(), []
    for sender, protocol, port in product(SENDERS, ("tcp", "udp"), ports):
        source, destination = parse_network(sender), parse_network(NODE)
        packet = Packet(protocol=protocol, port=port, source=source, destination=destination, link="eth0")
        doubts = [obstacle.doubt for obstacle in find_dropping_chains(tables, packet)]
        verdicts.append("open" if not doubts else "doubt" if all(doubts) else "closed")
        assert verdicts[-1] in ("doubt", "open" if arrives(sender, protocol, port) else "closed"), (
            f"{packet}\n{context}"
        )
    return verdicts


@pytest.mark.parametrize("name", sorted(path.name for path in RULESETS.iterdir()))
def test_verdicts_on_real_firewalls_are_definite_and_correct(passes_firewall, name):
    load_ruleset(name)
    verdicts = assert_verdicts_match_kernel(
        passes_firewall, (22, 53, 80, 137, 443, 2222, 4483, 4789, 7946, 8080, 51843)
    )
    assert set(verdicts) == ({"open"} if name in ("ufw-off.rules", "ufw-open.rules6") else {"open", "closed"})


_NFT_CONDITIONS = (
    *("tcp dport 80", "udp dport { 80, 443 }", "th dport 81-443", "tcp dport != 80", "tcp dport @ports"),
    *("ip saddr 192.0.2.0/24", "ip saddr != @friends", "ip saddr 10.244.3.1-10.244.3.9", "ip6 saddr != fd00::/8"),
    *("iifname eth0", 'iifname "et*"', "iifname != eth1", "iif lo", f"ip daddr {NODE}", "fib daddr type local"),
    *("ct state new,related", "ct state established", "ct state != invalid", "ct status dnat", "meta l4proto udp"),
    *("meta nfproto ipv6", "icmp type echo-request", "limit rate 9999/second burst 9999 packets", "counter"),
    *("meta mark 0", "meta length > 35", "ip saddr . tcp dport { 192.0.2.8 . 80 }", "fib saddr . iif oif missing"),
)
_NFT_VERDICTS = (
    "accept",
    "drop",
    "reject",
    "return",
    "jump {}",
    "goto {}",
    "th dport vmap {{ 80: drop, 81: jump {} }}",
)
_IPTABLES_CONDITIONS = (
    *("-p tcp --dport 80", "-p udp ! --dport 81:443", "-p tcp -m multiport --dports 80,443", "! -p udp", "-p icmp"),
    *("-p tcp --syn", "-p tcp ! --syn", "-p udp --sport 67"),
)
_IPTABLES_OTHERS = (
    *("-s 192.0.2.0/24", "! -s 10.0.0.0/8", "-i et+", "! -i eth0", "-m conntrack --ctstate NEW,RELATED"),
    *("-m state --state ESTABLISHED", "-m addrtype ! --dst-type LOCAL", '-m comment --comment "a -j DROP"'),
    *("-m mark --mark 0", "-m length --length 0:35"),
)


def generate_nft(chance):
    lines = ["table inet own {", "set ports { type inet_service; elements = { 81, 443 }; }"]
    lines += ["set friends { type ipv4_addr; flags interval; elements = { 198.51.100.0/24 }; }", "chain c3 { }"]
    for number in (2, 1, 0):
        hook = f"type filter hook {chance.choice(['input', 'prerouting'])} priority 0;"
        lines.append(f"chain c{number} {{")
        lines.append("" if number else f"{hook} policy {chance.choice(['accept', 'drop'])};")
        for _ in range(3):
            verdict = chance.choice(_NFT_VERDICTS).format(f"c{number + 1}")
            lines.append(f"{chance.choice(_NFT_CONDITIONS)} {chance.choice(['', 'ip saddr != 10.244.3.2'])} {verdict}")
        lines.append("}")
    # One rule cannot test both IPv4 and IPv6.
    return "nft -f -", re.sub(r"((?:ip6 saddr|nfproto).*) ip saddr != \S+", r"\1", "\n".join([*lines, "}", ""]))


def generate_iptables(chance):
    lines = ["*filter", f":INPUT {chance.choice(['ACCEPT', 'DROP'])} [0:0]", ":c1 - [0:0]", ":c2 - [0:0]"]
    for chain, following in (("INPUT", "c1"), ("c1", "c2")):
        for _ in range(4):
            target = chance.choice(["-j ACCEPT", "-j DROP", "-j REJECT", "-j RETURN", "-j {}", "-g {}", ""])
            conditions = f"{chance.choice(['', *_IPTABLES_CONDITIONS])} {chance.choice(['', *_IPTABLES_OTHERS])}"
            lines.append(f"-A {chain} {conditions} {target.format(following)}")
    return chance.choice(["iptables-nft-restore", "iptables-legacy-restore"]), "\n".join([*lines, "COMMIT", ""])


@pytest.mark.parametrize("rounds", [12, pytest.param(300, marks=pytest.mark.soak)])
@pytest.mark.parametrize("generate", [generate_nft, generate_iptables])
def test_verdicts_on_random_rules_never_contradict_the_kernel(passes_firewall, generate, rounds):
    verdicts = []
    for seed in range(rounds):
        loader, rules = generate(random.Random(seed))
        run_shell(f"nft flush ruleset; iptables-legacy -F; iptables-legacy -P INPUT ACCEPT; {loader}", rules)
        verdicts += assert_verdicts_match_kernel(passes_firewall, (80, 81, 443), f"{loader}\n{rules}")
    assert min(verdicts.count("open"), verdicts.count("closed")) > verdicts.count("doubt")


EACH = "for the ADDRESS of each of them, if there are any: "
TRUST = "`firewall-cmd --permanent --zone=trusted --add-source=10.244.0.0/16 && firewall-cmd --reload`"


def test_firewalld_is_closed_although_its_policy_accepts():
    add_link()
    load_ruleset("firewalld-closed.nft")
    opening = "`firewall-cmd --permanent --zone=public {} && firewall-cmd --reload`".format
    rule = "--add-rich-rule='rule family=ipv4 source address=ADDRESS port port={} protocol={} accept'".format
    assert summarise_findings(check_firewall(join=[NEIGHBOUR])) == [
        (
            "problem",
            f"firewalld drops 7946/tcp, 7946/udp, 4789/udp from other nodes ({NEIGHBOUR}) on eth0",
            EACH + opening(f"{rule(7946, 'tcp')} {rule(7946, 'udp')} {rule(4789, 'udp')}"),
        ),
        ("problem", "firewalld drops 4483/tcp from clients of the API on eth0", EACH + opening(rule(4483, "tcp"))),
        (
            "note",
            "firewalld drops 80/tcp, 443/tcp from clients of domains on eth0",
            opening("--add-port=80/tcp --add-port=443/tcp"),
        ),
        (
            "problem",
            "firewalld drops the overlay's probes (51843/udp), DNS queries (53), packets between containers",
            TRUST,
        ),
    ]


def test_open_ports_are_not_enough_for_firewalld():
    add_link()
    load_ruleset("firewalld-ports.nft")
    assert [(level, advice) for level, _, advice in summarise_findings(check_firewall())] == [("problem", TRUST)]
    assert not summarise_findings(check_firewall(has_overlay=False))
    run_shell("nft flush ruleset")
    load_ruleset("firewalld-trusted.nft")
    (finding,) = check_firewall()
    assert finding.text == "this machine's rules accept 7946/tcp, 7946/udp, 4789/udp, 4483/tcp, 80/tcp, 443/tcp"


def test_ports_count_only_in_the_zone_of_the_link():
    add_link("eth1")
    load_ruleset("firewalld-trusted.nft")
    found = summarise_findings(check_firewall(join=[NEIGHBOUR]))
    assert [level for level, _, _ in found] == ["problem", "problem", "note"]
    for (_, _, advice), option in zip(found, ("--add-rich-rule", "--add-rich-rule", "--add-port"), strict=True):
        assert f"--zone=internal {option}" in advice


def test_the_overlay_has_the_ranges_and_the_tunnel_of_the_running_daemon():
    add_link()
    load_ruleset("firewalld-trusted.nft")
    run_shell("iptables -N HIVEMIND-OVERLAY; iptables -A HIVEMIND-OVERLAY -s 10.99.0.0/16 -j ACCEPT")
    run_shell("ip link add hivemind-wg type bridge")
    port, trust = (advice for _, _, advice in summarise_findings(check_firewall(join=[NEIGHBOUR])))
    assert "port=51842 protocol=udp " in port
    assert trust == TRUST.replace("244", "99")


def test_the_advice_for_a_forward_chain_also_opens_published_ports():
    add_link()
    chain = "type filter hook forward priority 0; policy drop; ct state established,related accept;"
    run_shell("nft -f -", f"table inet filter {{ chain forward {{ {chain} }}; }}")
    overlay, published = summarise_findings(check_firewall())
    assert (published[0], "drops connections to published ports" in published[1]) == ("note", True)
    for (_, _, advice), remaining in ((overlay, [published]), (published, [])):
        run_shell(advice.split("`")[1])
        assert summarise_findings(check_firewall()) == remaining


def test_ufw_needs_ports_only(monkeypatch):
    add_link()
    load_ruleset("ufw-closed.rules")
    allow = "ufw allow from ADDRESS to any port {} proto {}".format
    assert [(level, advice) for level, _, advice in summarise_findings(check_firewall(join=[NEIGHBOUR]))] == [
        ("problem", f"{EACH}`{allow(7946, 'tcp')} && {allow(7946, 'udp')} && {allow(4789, 'udp')}`"),
        ("problem", f"{EACH}`{allow(4483, 'tcp')}`"),
        ("note", "`ufw allow 80/tcp && ufw allow 443/tcp`"),
    ]
    monkeypatch.setattr(inspection, "_find_proxy_ports", lambda: [8443])
    assert summarise_findings(check_firewall())[-1][::2] == ("problem", "`ufw allow 8443/tcp`")


def test_closed_ports_become_a_problem_when_another_machine_has_joined(tmp_path):
    add_link()
    load_ruleset("ufw-closed.rules")
    for members, level in (([NODE], "note"), ([NODE, NEIGHBOUR], "problem")):
        (tmp_path / known_peers.FILE).write_bytes(msgspec.msgpack.encode([(each, each, 7946) for each in members]))
        assert [each[0] for each in summarise_findings(check_firewall(data_dir=tmp_path))] == [level, level, "note"]


def test_rules_for_some_senders_are_judged_by_the_nodes_to_join():
    add_link()
    load_ruleset("ufw-open.rules")
    assert [text for _, text, _ in summarise_findings(check_firewall(has_overlay=False))] == [
        "cannot tell whether other nodes reach 7946/tcp, 7946/udp: the rules admit only 192.0.2.0/24"
    ]
    assert not summarise_findings(check_firewall(join=[NEIGHBOUR], has_overlay=False))
    assert [
        text for _, text, _ in summarise_findings(check_firewall(join=[NEIGHBOUR, STRANGER], has_overlay=False))
    ] == [f"ufw drops 7946/tcp, 7946/udp from other nodes ({STRANGER}) on eth0"]


def test_nodes_arrive_by_the_link_of_the_advertised_address():
    add_link()
    load_ruleset("ufw-open.rules")
    run_shell("ip link add tailscale0 type bridge; ip address add 100.64.0.7/32 dev tailscale0")
    assert not summarise_findings(check_firewall(advertise="100.64.0.7"))
    assert "4789/udp from other nodes on eth0" in summarise_findings(check_firewall(advertise="203.0.113.7"))[0][1], (
        "behind NAT"
    )


@pytest.mark.parametrize(
    "closing",
    [
        "iptables -P INPUT DROP",
        "iptables-legacy -A INPUT -j REJECT",
        "iptables -t raw -A PREROUTING -p udp -j DROP; iptables -A INPUT -j REJECT",
        "nft 'add table ip filter; add chain ip filter in { type filter hook input priority 0; policy drop; }'",
        "nft 'add table inet f; add chain inet f out { type filter hook forward priority 0; policy drop; }'",
    ],
)
def test_the_advised_commands_open_other_firewalls_but_no_private_port_to_the_public(passes_firewall, closing):
    run_shell(closing)
    private = (("udp", 4789), ("tcp", 7946), ("tcp", 4483))
    before = [passes_firewall(STRANGER, *port) for port in private]
    found = summarise_findings(check_firewall(join=[NEIGHBOUR]))
    assert "problem" in [level for level, _, _ in found]
    for _, _, advice in found:
        run_shell(advice.split("`")[1].replace("ADDRESS", NEIGHBOUR))
    doubt = f"cannot tell whether clients of the API reach 4483/tcp: the rules admit only {NEIGHBOUR}"
    assert [text for _, text, _ in summarise_findings(check_firewall(join=[NEIGHBOUR]))] == (
        [] if before[-1] else [doubt]
    )
    assert all(passes_firewall(NEIGHBOUR, *port) for port in private)
    assert [passes_firewall(STRANGER, *port) for port in private] == before
    assert passes_firewall(STRANGER, "tcp", 443)


def test_an_unknown_rule_condition_is_reported():
    add_link()
    run_shell("iptables -A INPUT -p tcp --dport 4483 -m mark --mark 7 -j DROP")
    text = "cannot tell whether clients of the API reach 4483/tcp: it depends on `--mark 0x7` in the chain INPUT"
    assert [each[:2] for each in summarise_findings(check_firewall())] == [("note", text)]


def test_unreadable_rules_are_not_reported_as_open(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert summarise_findings(check_firewall()) == [
        ("note", "cannot tell which ports are open: only root can read the rules", "")
    ]


@pytest.mark.parametrize(
    "closing",
    [
        "iptables -P INPUT DROP",
        "iptables-legacy -A INPUT -p 112 -j DROP",
        "nft 'add table inet f; add chain inet f in { type filter hook input priority 0; policy drop; }'",
    ],
)
def test_vrrp_is_traced_while_the_node_runs_keepalived(closing, monkeypatch):
    add_link()
    run_shell(closing)
    assert "VRRP" not in str(check_firewall())
    monkeypatch.setattr(inspection, "is_keepalived_running", lambda _: True)
    [advice] = [
        advice for _, text, advice in summarise_findings(check_firewall()) if "drops VRRP from other holders" in text
    ]
    run_shell(advice.split("`")[1].replace("ADDRESS", NEIGHBOUR))
    assert "VRRP" not in str(summarise_findings(check_firewall(join=[NEIGHBOUR])))


@pytest.mark.parametrize(
    ("ruleset", "command"),
    [
        ("ufw-closed.rules", "ufw allow from ADDRESS proto vrrp"),
        ("firewalld-ports.nft", "ADDRESS protocol value=vrrp accept"),
    ],
)
def test_vrrp_advice_uses_the_firewalls_own_syntax(ruleset, command, monkeypatch):
    add_link()
    load_ruleset(ruleset)
    monkeypatch.setattr(inspection, "is_keepalived_running", lambda _: True)
    assert [command in advice for _, text, advice in summarise_findings(check_firewall()) if "VRRP" in text] == [True]
