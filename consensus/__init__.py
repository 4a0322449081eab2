"""The replicated state: a command log that all nodes agree on through Raft, and the state that results from it.

apply/       applies commands to the State: pure functions `(draft, command) -> outcome`, one file per resource type
commands/    commands: the entries of the replicated log, one file per resource type
encoding/    encodings that all packages share
log/         log entries, and the feature levels that gate them
model/       the rows of the replicated state and the values in them
queries/     State queries that the API, the leader and the nodes share
raft/        the replicated log
replica/     one node's replica: applies entries, takes snapshots, and proposes commands
rights/      authorization: roles, permissions and their namespaces
store/       the replicated state: immutable tables, their indexes, and the names of their rows
clock.py     the daemon's time source, which tolerates a wrong system clock
clock_steps.py  the steps of that time, which do not count towards the age of data
durable.py   replaces a file so that a crash leaves either the old or the new one
outcomes.py  command results
steps.py     long work as a generator: the event loop runs other tasks between its steps
"""
