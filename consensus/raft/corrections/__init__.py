"""This project's implementation of the Raft protocol, one module per part.

Most modules replace PySyncObj's version of their part. `fan_out`, `transfer` and `relaying` add features that it lacks.

Each module has a subclass of `Library` that overrides the few private methods concerned. `core.Core` combines them, and
passes each message to the correction that handles it.

- `elections`: pre-votes, terms in all replies, adaptive timeouts, and who leads.
- `log_matching`: a follower truncates its log only on a conflict, and commits only verified entries.
- `replication`: the leader keeps one exchange in flight to each follower.
- `fan_out`: the leader replicates to learners in rounds, outside the commit path.
- `commitment`: the leader counts its own entries once they are durable, and steps down without a quorum.
- `transfer`: leadership passes to another voter on request.
- `relaying`: voters relay messages around broken links.
- `applying`: each committed entry is applied once, whatever its handler raises.
- `membership`: one change of the voters at a time, derived from the log.
- `compaction`: snapshots that keep the log's tail and do not block the loop.
"""
