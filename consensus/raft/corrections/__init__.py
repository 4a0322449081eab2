"""Hivemind's implementation of the Raft protocol, as mixins on the PySyncObj library.

Most modules replace PySyncObj's version of one part of the protocol. `learner_replication`, `learner_discovery`,
`leadership_transfer` and `relaying` add features that it lacks.

Each module defines a subclass of `SyncObjBase` that overrides a few private methods. `core.Core` combines these mixins,
and dispatches each message to the mixin that handles it.

- `elections`: pre-votes, the sender's term in every response, adaptive timeouts, and tracking of the leader.
- `log_matching`: a follower truncates its log only on a conflict, and commits only verified entries.
- `replication`: the leader keeps one request in flight to each follower.
- `learner_replication`: the leader replicates to learners in rounds, outside the commit path.
- `learner_discovery`: a new leader finds its learners without waiting for a timeout.
- `commitment`: the leader counts its own entries once they are durable, and steps down without a quorum.
- `leadership_transfer`: leadership transfer to another voter.
- `relaying`: voters relay messages around broken links.
- `applying`: each committed entry is applied exactly once, even if its handler raises.
- `membership`: one voter change at a time, with the voter set derived from the log.
- `compaction`: log compaction by snapshots, which keeps recent entries and does not block the event loop.
"""
