"""Floating IP addresses, which keepalived (VRRP) moves between nodes for high availability.

rpcs                   the RPCs that other nodes call
conflict_probe         checks whether an address is on a subnet of this machine, and whether another machine uses it
holder                 keeps keepalived in sync with the cluster's state, and responds to other nodes
vrrp_sources           pure: chooses the interface, source address and VRRP peers for an address
keepalived_config      pure: keepalived's configuration and priorities
keepalived             manages the keepalived process
control_files          the files through which the daemon sets keepalived's priorities
gateway_monitor        pings the routers to detect a lost uplink
handover               gracefully moves an address away from a node that is still running
connection_forwarding  lets open connections finish on the former holder
connection_reset       resets the open connections of a holder that has died
cleanup                cleans up after a previous daemon
interface_addresses    reads and changes the machine's IP addresses
"""
