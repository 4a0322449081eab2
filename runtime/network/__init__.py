"""Container networking: published ports, virtual addresses, DNS, the overlay network and network policies.

Every node accepts connections for every published port and forwards them to a replica on any node. Modules marked
"pure" do no I/O.

frontends               pure: the endpoints that clients connect to: ports, virtual addresses, and large groups of ports
port_layout             pure: the frontends of a service, and their container ports
routes                  pure: the backends of each frontend
route_table             pure: all routes, updated incrementally
all_ports_routes        pure: the routes of virtual addresses that forward all ports to replicas
weights                 pure: the share of connections that each backend gets
balancer                pure: chooses the backend of a connection
circuit_breaker         pure: skips backends that fail
proxy_protocol          pure: the PROXY protocol header
policy_check            pure: network policies for proxied connections
mesh                    the routing mesh: keeps a listener open for every frontend
tcp_proxy               the proxy of one TCP frontend; `stream_relay` copies its bytes
udp_proxy               the proxy of one UDP frontend; `udp_relay` copies its datagrams
port_groups             the mesh's port groups; `port_group_sockets` keeps them open, and `port_group_proxy` forwards
                        their flows
floating_listeners      lets the API, the proxy and published ports listen on floating addresses
fd_budget               the share of the daemon's file descriptors that ports may use
cooperative_steps       splits long work into steps that do not block the event loop
udp_reply_source        pure: lets a UDP proxy reply from the address that the client sent to
send_queue              how much unsent bulk data the kernel holds
dial                    connects to a replica on this node or, through a peer stream, on another node
pings                   pings other machines to see whether they are up; `packets` (pure) encodes for raw sockets
namespaces              opens sockets in the network namespaces of containers
port_restrictions       whether DOCKER-USER restricts the clients of published ports
client_admission        decides whether a listener may serve a client, given these restrictions
port_failures           reports published ports that cannot be opened
occupied_port_reporter  reports host ports that other programs hold; `host_ports` reads them, `proc_net` (pure) parses
netlink_messages, rtnetlink
                        pure: the netlink wire format; `netlink_dump` sends dump requests
nft_driver              keeps the kernel's nftables tables in sync with the cluster's state and the mesh
nft/                    load balancing and network policies in the kernel (nftables), if the overlay is on
overlay/                the network that connects the containers of all nodes
dns/                    DNS names of services, apps and tasks
"""
