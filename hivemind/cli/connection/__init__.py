"""How a CLI command connects to its cluster and chooses a namespace.

completed_names.py  shell completion for the names of apps, nodes and other resources
link.py             decides how a command connects to its cluster: TLS with a pinned CA where possible
listing.py          finds apps by label selector
other_nodes.py      fails over to another node when the saved node is down
own_namespace.py    keeps destructive commands from affecting another namespace
saved_contexts.py   the clusters that `login` has saved, in ~/.hivemind/contexts.json
session.py          the options that all commands share: server, credentials, namespace and output format
"""
