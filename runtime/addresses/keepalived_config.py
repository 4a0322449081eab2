"""Generates keepalived's configuration, with the VRRP priorities that elect a floating address's holder.

All healthy candidates have the same priority. A backup takes the address only from a holder with a lower priority, so a
node that comes back does not move any address. Problems lower a node's priority but never remove it from the election,
so if no node is healthy, the one with the least serious problem holds the address. See RFC 5798.
"""

import enum
import ipaddress
from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct

ADVERT_S = 0.4
"""The VRRP advertisement interval. A backup takes over after slightly more than three intervals, or 1.4 s."""
_PRIORITY = 150
_SHELL = Path("/bin").resolve() / "sh"
"""From version 2.3 on, keepalived refuses a program whose path contains a symlinked directory, which /bin often is."""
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
"""The shell script with which keepalived checks HAProxy and the daemon.

`PROXY_FILE` is empty, or contains the path of HAProxy's pid file. `LEASE_FILE` contains the system uptime in seconds
until which the daemon counts as alive.
"""


class PriorityAdjustment(enum.IntEnum):
    """Adjustments to a node's VRRP priority.

    A worse problem outweighs each lesser one, and all problems together still leave the priority above 0.
    """

    SUCCESSOR = 100
    """Makes the chosen successor win: the node with the highest priority waits the shortest time after the holder
    resigns.
    """
    UNWILLING = -10
    NO_DAEMON = -20
    NO_GATEWAY = -40
    NO_PROXY = -75
    RESIGNED = -254
    """Puts keepalived in its fault state, in which it tells the other nodes to take over immediately."""


class VrrpInstance(Struct, frozen=True, kw_only=True):
    """The VRRP instance for one floating address on this node.

    `source` is this node's own address on `interface`, and `peers` are the other candidates' addresses.
    """

    address: str
    router_id: int
    interface: str
    source: str
    peers: tuple[str, ...] = ()


def make_address_identifier(address: str) -> str:
    """Return an identifier for the address that is valid in the names of files, instances and nftables tables."""
    return address.replace(".", "_").replace(":", "_")


def make_weight_file_name(address: str) -> str:
    """Return the name of the file with the sum of the weights that the daemon sets."""
    return f"weight_{make_address_identifier(address)}"


def render_config(instances: Sequence[VrrpInstance], folder: Path) -> str:
    """Return the content of keepalived.conf, which refers to the control files in `folder`."""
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
    checks = (
        _render_vrrp_script(folder, "proxy", 1, PriorityAdjustment.NO_PROXY),
        _render_vrrp_script(folder, "daemon", 2, PriorityAdjustment.NO_DAEMON),
    )
    return "".join((head, *checks, *(_render_instance(each, folder) for each in instances)))


def _render_vrrp_script(folder: Path, name: str, interval_s: int, weight: PriorityAdjustment) -> str:
    return f"""\
vrrp_script {name} {{
  script "{_SHELL} {folder / CHECK_FILE} {name}"
  interval {interval_s}
  timeout 5
  weight {weight:d}
}}
"""


def _render_instance(instance: VrrpInstance, folder: Path) -> str:
    name = make_address_identifier(instance.address)
    is_ipv6 = ipaddress.ip_address(instance.address).version == 6
    # The kernel never chooses such an address as the source of the node's own connections.
    address = f"{instance.address}/128 preferred_lft 0" if is_ipv6 else f"{instance.address}/32"
    # Without a peer, keepalived would use multicast, and disturb the LAN's other routers with the same id. So a lone
    # candidate sends to itself, and discards those adverts by their hop limit, which is 255.
    peers = "".join(f"    {peer}\n" for peer in instance.peers or (f"{instance.source} max_ttl 1",))
    return f"""\
track_file weight_{name} {{
  file "{folder / make_weight_file_name(instance.address)}"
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
