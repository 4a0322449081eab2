"""DNS for containers: a resolver on each node's bridge address that serves cluster names from the Raft state.

Modules marked "pure" do no I/O.

address_lookup   pure: finds the container that has an IP address
clients          pure: the properties of a client that affect its answers
name_resolution  pure: the containers and services that a name refers to
responses        pure: the answer to a query for a cluster name, in wire format
ttl              pure: finds and lowers the TTLs in an encoded message
cache            caches encoded answers, for cluster names and for forwarded queries
resolv_conf      reads the machine's resolv.conf
search_domains   pure: expands short names with the machine's search domains
upstream         forwards queries for all other names to the machine's own resolvers
framing          DNS messages on a TCP stream
sockets          the resolver's sockets and its pending queries, which are shared between processes
server           the resolver: answers UDP and TCP clients, from its caches where possible
service          runs the resolver on the bridge address, and lists the resolvers for new containers
standby          the process that answers queries while the daemon is down
standby_keeper   the daemon's controller for the standby: starts, updates, replaces and stops it
standby_link     the connection between the daemon and the standby
standby_state    pure: the standby's copy of the state rows that answers depend on
cgroup_detach    lets the standby outlive the daemon's container

Cluster names refer to a service (`web.local`), an app (`web`) or a task (`web.1.d05bb500bb`, `1.web` or `web-1.web`),
each with or without `.local`. `vip.` before a service's name gives its virtual address. All other names are forwarded,
including unknown names under `.local`. If a cluster name also exists upstream, the cluster's answer wins.

Answers contain only endpoints that take traffic, and none on a node that gossip considers dead.
"""
