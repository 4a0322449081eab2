"""The configuration of keepalived, and the priorities by which the candidates choose a holder (RFC 5798). Pure.

All fit candidates have the same priority. A backup takes the address only from a holder with a lower one, so a node
that returns moves nothing. Troubles lower the priority and never end the candidacy, so the least troubled node holds
the address if none is fit.
"""

from __future__ import annotations

import enum
import ipaddress
from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct

ADVERT_S = 0.4
"""A backup takes over after three intervals and a bit, 1.4 s."""
_PRIORITY = 150
_SHELL = Path("/bin").resolve() / "sh"
"""From version 2.3 on, keepalived refuses a program whose path leads through a link to a folder, as /bin often is."""
CHECK_FILE, LEASE_FILE, PROXY_FILE = "check.sh", "lease", "proxy"

CHECK = f"""\
# keepalived runs this to find out whether the node can serve, also while no daemon runs.
case $1 in
proxy)
  read -r file <"${{0%/*}}/{PROXY_FILE}" || exit 0
  read -r pid <"$file" && read -r _ name state _ <"/proc/$pid/stat" || exit 1
  [ "$name" = "(haproxy)" ] && [ "$state" != Z ] && [ "$state" != T ]
  ;;
daemon)
  read -r until <"${{0%/*}}/{LEASE_FILE}" && read -r now _ </proc/uptime && [ "${{now%.*}}" -lt "$until" ]
  ;;
esac 2>/dev/null
"""
"""`PROXY_FILE` is empty, or has a line with the path of HAProxy's pid file. `LEASE_FILE` has a line with the uptime in
seconds until which the daemon counts as running."""


class Weight(enum.IntEnum):
    """What is added to the priority. A worse trouble outweighs each lesser one, and all together leave it above 0."""

    SUCCESSOR = 100
    """The highest priority has the shortest wait after the holder has resigned."""
    UNWILLING = -10
    NO_DAEMON = -20
    NO_GATEWAY = -40
    NO_PROXY = -75
    RESIGNED = -254
    """keepalived's fault state, in which it tells the others to take over at once."""


class Instance(Struct, frozen=True, kw_only=True):
    """One address on this node. `source` is the node's own address on `interface`, and `peers` are the others'."""

    address: str
    router_id: int
    interface: str
    source: str
    peers: tuple[str, ...] = ()


def name_address(address: str) -> str:
    """Return a word for the address that is valid in names of files, instances and nftables tables."""
    return address.replace(".", "_").replace(":", "_")


def name_weight_file(address: str) -> str:
    """Return the name of the file with the sum of the weights that the daemon sets."""
    return f"weight_{name_address(address)}"


def render_config(instances: Sequence[Instance], folder: Path) -> str:
    """Return keepalived.conf for the files in `folder`."""
    head = """\
global_defs {
  vrrp_version 3
  script_user root
  enable_script_security
  dynamic_interfaces
  max_auto_priority -1
  vrrp_priority -15
  vrrp_garp_master_repeat 2
  vrrp_garp_master_delay 1
  vrrp_garp_master_refresh 5
  vrrp_garp_lower_prio_repeat 2
  vrrp_garp_lower_prio_delay 1
  vrrp_higher_prio_send_advert true
}
"""
    checks = (_render_check(folder, "proxy", 1, Weight.NO_PROXY), _render_check(folder, "daemon", 2, Weight.NO_DAEMON))
    return "".join((head, *checks, *(_render_instance(each, folder) for each in instances)))


def _render_check(folder: Path, name: str, interval_s: int, weight: Weight) -> str:
    return f"""\
vrrp_script {name} {{
  script "{_SHELL} {folder / CHECK_FILE} {name}"
  interval {interval_s}
  timeout 5
  weight {weight:d}
}}
"""


def _render_instance(instance: Instance, folder: Path) -> str:
    name = name_address(instance.address)
    is_ipv6 = ipaddress.ip_address(instance.address).version == 6
    # The kernel never chooses such an address as the source of the node's own connections.
    address = f"{instance.address}/128 preferred_lft 0" if is_ipv6 else f"{instance.address}/32"
    # Without a peer, keepalived would use multicast, and disturb the LAN's other routers with the same id. So a lone
    # candidate sends to itself, and discards those adverts by their hop limit, which is 255.
    peers = "".join(f"    {peer}\n" for peer in instance.peers or (f"{instance.source} max_ttl 1",))
    return f"""\
track_file weight_{name} {{
  file "{folder / name_weight_file(instance.address)}"
}}
vrrp_instance address_{name} {{
  state BACKUP
  interface {instance.interface}
  virtual_router_id {instance.router_id}
  priority {_PRIORITY}
  advert_int {ADVERT_S}
  unicast_src_ip {instance.source}
  unicast_peer {{
{peers}  }}
  virtual_ipaddress {{
    {address}
  }}
  track_script {{
    proxy
    daemon
  }}
  track_file {{
    weight_{name} weight 1
  }}
}}
"""
