"""A node's cluster membership, from creating or joining the cluster to leaving or removal.

obtain.py       the identity at a start: the existing one, or a new one by founding or joining
founder.py      elects the founder among machines with the same settings; bootstrap.py: lets them find each other
founding.py     the first node creates the cluster's CA, keys and admin
joining.py      the new node's side of joining; admitting.py: the member's side
seeds.py        checks at a later start that the settings name the node's own cluster
clones.py       keeps a daemon out if another machine is running with its identity
first_steps.py  what remains to be done once Raft runs; kept on disk, so that a crash in between is harmless
presence.py     announces the daemon's start and its restarts
shutdown.py     hands volumes over to their copies before the machine shuts down
leaving.py      drains and removes this node, at the user's request
removal.py      notices that others have removed this node
errors.py       the error that ends a daemon; listening.py: raises it for ports that cannot be bound
"""
