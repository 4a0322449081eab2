"""One node's replica of the cluster state: applies Raft entries, takes snapshots and proposes commands.

attempts.py       proposes the daemon's background commands, once or with retries
challenges.py     serves responses to ACME HTTP-01 challenges from the replica
dropping.py       offline repair that removes a row which crashes every daemon
events.py         the history of the last 10,000 cluster events
failed_entry.py   describes a log entry that the state machine cannot apply
fingerprint.py    the incremental state hash that detects diverged replicas
follow.py         resumable streams of cluster events
proposer.py       proposes commands from any node, forwarding them to the leader
restoring.py      converts a backup's state into the initial state of a new cluster
row_encoding.py   a row encoding that stays stable when the row's struct gains fields
snapshot.py       the snapshot format of the state machine
state_machine.py  the state machine, which applies the log's entries
turns.py          registers an operation of this daemon, and waits for its lock
unanswered.py     keeps the states before and after commands whose API responses are not stored yet
watch.py          waits for changes of the replica, without polling
"""
