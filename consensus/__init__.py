"""The replicated cluster state: a command log that all nodes agree on through Raft, and the resulting state.

apply/                applies commands to the State: pure functions `(draft, command) -> outcome`, one file per resource
                      type
commands/             commands: the entries of the replicated log, one file per resource type
encoding/             encodings that all packages share
log/                  log entries, and the feature levels that gate them
model/                the rows of the replicated state and the values in them
queries/              State queries that the API, the leader and the nodes share
raft/                 the replicated log
replica/              one node's state machine: applies entries, takes snapshots, and proposes commands
authorization/        authorization: roles, permissions and their namespaces
store/                the replicated state: immutable tables, their indexes, and the names of their rows
clock.py              cluster time: the daemon's time source, which tolerates a wrong system clock
clock_steps.py        records jumps in cluster time, so that they do not count towards the age of data
atomic_files.py       atomically replaces a file, so that a crash leaves either the old or the new one
outcomes.py           command results
cooperative_steps.py  splits long work into generator steps, between which the event loop runs other tasks
"""
