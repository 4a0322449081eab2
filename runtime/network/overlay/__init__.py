"""The overlay network, which connects the containers of all nodes.

Each node has a bridge and a subnet for its containers. VXLAN, WireGuard or direct routes carry packets to the other
nodes. Modules marked "pure" do no I/O.

mode_selection           decides whether this daemon may change the machine's network at all
setup_lock               the lock for doing so, which one daemon per machine holds
address_ranges           pure: chooses address ranges that do not collide with the machine's own networks
plan                     pure: the desired state of this node's part of the overlay, derived from the cluster state
kernel_state             pure: the kernel's actual links, routes, and neighbour and forwarding entries
kernel_changes           pure: the types of changes that can be made to the kernel's state
reconciler               pure: computes the changes that turn the kernel's state into the plan
tunnels                  pure: computes the changes for the VXLAN or WireGuard interface
iptables_rules           pure: iptables rules that let the overlay's packets pass, and close unpublished ports
marking_rules            pure: iptables rules that mark the connections which DOCKER-USER lets pass
routing_detection        pure: detects whether other machines could route to containers before an upgrade
open_routing             the stored decision to keep such routing until an admin chooses
engine_iptables_restore  pure: detects that the container engine's iptables rules were deleted, and restores them
engine_rule_store        keeps a copy of the engine's rules on disk
driver                   applies the plan, and repairs what other programs change
iptables                 the driver's component for iptables rules
engine_network           the driver's component for the engine's network
kernel                   the driver's interface to the kernel
netlink_reader           reads the kernel's links, routes and entries
netlink_writer           changes them, through pyroute2
deletion_notifications   pure: recognizes kernel notifications that a part of the overlay was lost
wireguard                creates and configures the WireGuard interface; `wireguard_keys` holds this node's key pair
capabilities             detects which optional features this machine supports
external_commands        runs programs such as iptables-restore and wg
prober                   sends probes to other nodes, and responds to theirs
tunnel_probes            pure: which nodes to probe through the overlay, and which do not respond
direct_probes            pure: which nodes can be reached without the tunnel
probe_tracker            pure: counts unanswered probes
probe_socket             the UDP socket that sends probes and responds to them
container_probes         sends probes from within a container
container_sockets        opens sockets in a container's network namespace
reporter                 reports this node's overlay status to the cluster
attachment               the network and DNS resolvers of a new container
errors                   the exception type of this package
"""
