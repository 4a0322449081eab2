"""Load balancing and network policies in the kernel with nftables, on nodes in the overlay network.

There is one nftables table per IP family. Modules marked "pure" do no I/O.

ruleset             pure: sets, maps and chains as values, and the nft commands that turn one ruleset into another
input_sanitizing    pure: converts user-supplied text into valid nftables names and values
expressions         pure: the nft expressions that rules are made of
load_balancing      pure: rules that send connections from frontends to backends
ipv6_host_ports     pure: rules that send IPv6 clients of `host`-mode ports to this node's replicas
unmarked_connections
                    pure: rules that drop clients of published ports which have not passed DOCKER-USER
isolation           pure: rules that confine containers to their networks
policy_rules        pure: rules that enforce network policies
udp_backends        pure: finds UDP frontends that lost a backend
compiler            pure: computes this node's ruleset from the cluster state, incrementally
netlink_encoding    pure: encodes small changes as netlink messages
netlink             sends encoded changes to the kernel, and reads its chains and counters
nft                 applies changes through netlink or, if they are too complex for that, through the nft command
bridge_filter       the bridge settings that the rules depend on
bridge_probe        verifies with real packets that rules apply between this node's containers
conntrack           reads the kernel's connection tracking entries, and deletes those of former backends
connection_resets   resets TCP connections whose server is down or fenced
traffic_log         writes connections logged by policies to the daemon's log
abandoned_replicas  keeps the rules of abandoned replicas until the proxy no longer uses them
errors              the exception type of this package
"""
