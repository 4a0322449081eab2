"""The configuration of a host's network before its engine starts: forwarding, firewall, MTU and IPv6.

The defaults cause fewer problems than a typical machine does. `COMMON` is a machine as distributions install it.
"""

import enum
from dataclasses import dataclass

OPEN_TCP = (22, 4483, 7946)
OPEN_UDP = (4789, 7946, 51842)
"""The ports that the README says to open, and SSH."""


class Firewall(enum.Enum):
    """The firewall that drops unexpected packets to the host.

    Attributes:
        OFF: none.
        UFW: iptables with the policy DROP in INPUT and FORWARD. Rules of other programs in these chains can accept
            packets.
        NFTABLES: a separate nftables table. Rules in other tables cannot accept what it drops.
        FIREWALLD: such a table, which accepts packets from and to the engine's bridges: Docker 27 and later configure
            firewalld like this.
    """

    OFF = "off"
    UFW = "ufw"
    NFTABLES = "nftables"
    FIREWALLD = "firewalld"


@dataclass(frozen=True, kw_only=True)
class HostNetwork:
    """`forwards`: whether IP forwarding is enabled before the engine starts. If not, Docker enables it, and sets the
    policy of FORWARD to DROP."""

    forwards: bool = True
    firewall: Firewall = Firewall.OFF
    mtu: int = 1500
    ipv6: bool = False

    def firewall_script(self) -> str:
        """Shell commands that add the firewall's rules, on a host that has none of them."""
        tcp, udp = (",".join(map(str, ports)) for ports in (OPEN_TCP, OPEN_UDP))
        if self.firewall is Firewall.UFW:
            families = ("iptables", "ip6tables") if self.ipv6 else ("iptables",)
            return "\n".join(_UFW.format(iptables=iptables, tcp=tcp, udp=udp) for iptables in families)
        if self.firewall is Firewall.NFTABLES:
            return _NFTABLES.format(tcp=tcp, udp=udp)
        if self.firewall is Firewall.FIREWALLD:
            return _FIREWALLD.format(tcp=tcp, udp=udp, bridges="{ docker0, hivemind0 }")
        return ""


COMMON = HostNetwork(forwards=False)

_UFW = """
{iptables} -P INPUT DROP
{iptables} -P FORWARD DROP
{iptables} -A INPUT -i lo -j ACCEPT
{iptables} -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
[ {iptables} = iptables ] || {iptables} -A INPUT -p ipv6-icmp -j ACCEPT
{iptables} -A INPUT -p tcp -m multiport --dports {tcp} -j ACCEPT
{iptables} -A INPUT -p udp -m multiport --dports {udp} -j ACCEPT
"""
_NFTABLES = """
nft -f - <<END
table inet firewall {{
  chain input {{
    type filter hook input priority 10; policy drop;
    ct state established,related accept
    iifname lo accept
    meta l4proto ipv6-icmp accept
    tcp dport {{ {tcp} }} accept
    udp dport {{ {udp} }} accept
  }}
}}
END
"""
_FIREWALLD = """
nft -f - <<END
table inet firewalld {{
  chain filter_INPUT {{
    type filter hook input priority 10; policy accept;
    ct state established,related accept
    ct status dnat accept
    iifname lo accept
    iifname {bridges} accept
    meta l4proto {{ icmp, ipv6-icmp }} accept
    tcp dport {{ {tcp} }} accept
    udp dport {{ {udp} }} accept
    reject with icmpx admin-prohibited
  }}
  chain filter_FORWARD {{
    type filter hook forward priority 10; policy accept;
    ct state established,related accept
    ct status dnat accept
    iifname {bridges} accept
    oifname {bridges} accept
    reject with icmpx admin-prohibited
  }}
}}
END
"""
