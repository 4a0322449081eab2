"""DNS for containers: a resolver on each node's bridge address that answers cluster names from the replicated state.

addresses       pure: finds the containers at addresses
clients         pure: what the answers for a client depend on
names           pure: the containers and services that a name refers to
records         pure: the answer to a query about a cluster name, in wire format
ttl             pure: finds and lowers the TTLs in an encoded message
cache           encoded answers, for cluster names and for forwarded queries
resolv_conf     the machine's resolv.conf
search          pure: expands short names by the machine's search domains
upstream        forwards queries for all other names to the machine's own resolvers
framing         messages on a TCP stream
sockets         the resolver's sockets and its unanswered queries, which processes share
server          the resolver: answers UDP and TCP clients, from its caches where possible
service         runs the resolver on the bridge address, and lists the resolvers for new containers
standby         the process that answers while the daemon is down
standby_keeper  the daemon's side: starts, feeds, replaces and ends the standby
standby_link    the connection between the two
state_copy      pure: the standby's copy of the rows on which answers depend
own_container   lets the standby outlive a daemon's container

Cluster names are a service (`web.local`), an app (`web`) and a task (`web.1.d05bb500bb`, `1.web` or `web-1.web`), each
with or without `.local`. `vip.` before a service's name gives its virtual address. All other names are forwarded,
including unknown names under `.local`. Where a cluster name also exists upstream, the cluster's answer wins.

Answers contain only endpoints that take traffic, and none on a node that gossip considers dead.
"""
