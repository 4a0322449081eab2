"""The connection of a command to its cluster, and its namespace.

completed_names.py  the names of apps, nodes and other resources as arguments of commands, which shells complete
link.py             decides how a command reaches its cluster: by TLS with a pinned CA wherever that can be had
listing.py          finds apps by their labels
other_nodes.py      chooses another node of the cluster when the node of the login is off
own_namespace.py    keeps commands that delete or stop something from what is in another namespace
saved_contexts.py   the clusters that `login` has saved, in ~/.hivemind/contexts.json
session.py          the options that all commands share: server, credentials, namespace and output format
"""
