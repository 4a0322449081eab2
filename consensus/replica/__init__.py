"""One node's replica of the cluster state: applies Raft entries, takes snapshots and proposes commands.

background_proposals.py  proposes the daemon's background commands, once or with retries
acme_challenges.py       serves responses to ACME HTTP-01 challenges from the replica
row_repair.py            offline repair that removes a row which crashes every daemon
event_history.py         the history of the last 10,000 cluster events
failed_entry.py          describes a log entry that the state machine cannot apply
fingerprint.py           the incremental state hash that detects diverged replicas
event_stream.py          event ids, and where a stream of cluster events resumes
proposer.py              proposes commands from any node, forwarding them to the leader
backup_restore.py        converts a backup's state into the initial state of a new cluster
row_encoding.py          a row encoding that stays stable when the row's struct gains fields
snapshot.py              the snapshot format of the state machine
state_machine.py         the state machine, which applies the log's entries
operation_lock.py        a cluster-wide lock that keeps conflicting operations apart
pending_responses.py     keeps recent states, from which a lost API response can be rebuilt
watch.py                 waits for changes of the replica, without polling
"""
