"""The network that connects the containers of all nodes. Each node has a bridge and a subnet for its containers; VXLAN,
WireGuard or direct routes carry packets to the other nodes.

choice            whether this daemon may change the machine's network at all
claim             the lock for doing so, which one daemon per machine holds
ranges            pure: address ranges that do not collide with the machine's own networks
plan              pure: what this node's part of the overlay should be, for a State
kernel_state      pure: the links, routes and entries that the kernel has
changes           pure: the changes that can be made to them
reconciler        pure: the changes that turn the kernel's state into the plan
tunnels           pure: those that concern the VXLAN or WireGuard interface
firewall          pure: iptables rules that let the overlay's packets pass
engine_rules      pure: detects that the container engine's iptables rules were deleted, and restores them
rule_store        keeps a copy of the engine's rules on disk
driver            applies the plan, and repairs what other programs change
iptables          the part of the driver for iptables rules
engine_network    the part of the driver for the engine's network
kernel            the driver's interface to the kernel
netlink_reader    reads the kernel's links, routes and entries
netlink_writer    changes them, through pyroute2
notifications     pure: recognizes the kernel's notifications about losses
wireguard         creates and configures the WireGuard interface; `keys`: this node's key pair
capabilities      which optional features this machine supports
commands          runs programs such as iptables-restore and wg
prober            sends probes to other nodes, and answers theirs
tunnel_probes     pure: which nodes to probe through the overlay, and which do not answer
direct_probes     pure: which nodes can be reached without the tunnel
probe_tracker     pure: counts unanswered probes
echo              the UDP socket that sends and answers probes
container_probes  sends probes from within a container
container_sockets opens sockets in a container's network namespace
reporter          reports this node's overlay status to the cluster
attachment        the network and the resolvers of a new container
errors            the error of this package
"""
