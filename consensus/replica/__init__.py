"""One node's replica: applies entries, takes snapshots, and proposes commands.

attempts.py       proposes the daemon's own commands, once or until they get a result
challenges.py     the cluster's responses to ACME challenges
dropping.py       removes one row from a state outside the log, for a row that crashes every daemon
events.py         the last 10,000 events
failed_entry.py   describes a log entry that the state machine cannot apply
fingerprint.py    a replica's fingerprint
follow.py         streams of events
proposer.py       proposes commands at any node
restoring.py      turns the state of a backup into the first state of a new cluster
row_encoding.py   the bytes of a row, which stay the same when its struct gets more fields
snapshot.py       the encoding of the whole state machine
state_machine.py  the state machine, which applies the log's entries
turns.py          records an operation of this daemon, and waits for its turn
unanswered.py     the states around the commands whose responses are not stored yet
watch.py          waits for changes of the replica, without polling
"""
