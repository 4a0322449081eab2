"""The replicated state: a log of commands that all nodes agree on, and the state that follows from it.

apply/       applies commands to the State: pure functions `(draft, command) -> outcome`, a file per noun
commands/    commands: the entries of the replicated log, a file per noun
encoding/    encodings that all packages share
log/         the entries of the log, and the feature levels that decide which ones a cluster may have
model/       the rows of the replicated state and the values in them
queries/     questions about a State that the API, the leader and the nodes must answer alike
raft/        the replicated log
replica/     one node's replica: applies entries, takes snapshots, and proposes commands
rights/      what a person may do: roles, permissions and their namespaces
store/       the replicated state: immutable tables, their indexes, and the names of their rows
clock.py     the time by which a daemon decides, also while its machine's clock is wrong
durable.py   replaces a file so that a crash leaves either the old or the new one
outcomes.py  the answers to commands
steps.py     long work as a generator: the event loop runs other tasks between its steps
"""
