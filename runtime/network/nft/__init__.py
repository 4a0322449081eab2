"""Balancing and network policies in the kernel, on nodes that are in the overlay: one nftables table per IP family.

ruleset        pure: sets, maps and chains as values, and the nft commands that turn one ruleset into another
literals       pure: the names and values of nftables for text from users
match          pure: the nft expressions of which the rules consist
balance        pure: rules that send connections from frontends to backends
balance6       pure: rules that send IPv6 clients of ports with the mode `host` to this node's replicas
isolation      pure: rules that keep containers in their networks
filter         pure: rules that enforce network policies
udp_backends   pure: finds UDP frontends that lost a backend
compiler       pure: this node's ruleset for a State, updated incrementally
encoding       pure: encodes small changes as netlink messages
netlink        sends encoded changes to the kernel, and reads its chains and counters
nft            applies changes through netlink or, where they are too complex for that, through the nft command
bridge_filter  the bridge settings that the rules depend on
bridge_probe   proves with packets that rules apply between the containers of this node
conntrack      reads the kernel's connection tracking entries, and deletes those of former backends
resets         resets the TCP connections whose server is off or fenced
traffic_log    writes connections logged by policies to the daemon's log
forgotten      keeps the rules of abandoned replicas until the proxy no longer uses them
driver         keeps the kernel's tables up to date
errors         the error of this package
"""
