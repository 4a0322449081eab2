"""How a CLI command connects to its cluster and chooses a namespace.

name_completion.py    shell completion for the names of apps, nodes and other resources
connection_target.py  decides how a command connects to its cluster: TLS with a pinned CA where possible
app_selector.py       finds apps by label selector
node_failover.py      fails over to another node when the saved node is down
namespace_guard.py    keeps destructive commands from affecting another namespace
saved_contexts.py     the clusters that `login` has saved, in ~/.hivemind/contexts.json
session.py            the options that all commands share: server, credentials, namespace and output format
"""
