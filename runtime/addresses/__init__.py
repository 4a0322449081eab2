"""The floating addresses of this node.

services     the calls from other nodes
listeners    lets the API, the proxy and published ports listen on them
probe        finds out whether an address is on a subnet of this machine, and whether another machine uses it
holder       keeps keepalived in sync with the state, and responds to other nodes
sites        pure: the interface, the source and the peers for an address
vrrp         pure: keepalived's configuration and the priorities
keepalived   the process
controls     the files by which the daemon steers the priorities
gateways     pings the routers
handover     moves an address from a node that still runs
connections  lets open connections end at the former holder
takeover     resets the open connections of a holder that has died
remains      cleans up after a previous daemon
kernel       reads and changes the machine's addresses
"""
