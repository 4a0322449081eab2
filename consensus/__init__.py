"""The replicated state: a log of commands that all nodes agree on, and the state that follows from it.

commands/       the commands in the log, a file per noun
model/          the nouns: frozen values, a file per noun
apply/          how each command changes the state: pure functions, a file per noun
outcomes.py     the answers to commands, including refusals
entry.py        a command with its id and origin, encoded for the log
state.py        the immutable tables, each declared in one place (table.py), and their indexes; tables.py: all tables
draft.py        the next State while a command is applied
machine.py      the state machine: applies each command once, and returns its answer
failed_entry.py     describes an entry that cannot be applied; dropping.py: removes a row outside the log
steps.py        long work in steps
digest.py       the version of a row; fingerprint.py: the version of the whole replica
features.py     which commands every node of the cluster can apply
names.py        which row a name means, in its namespace
namespaces.py   which namespaces a permission covers, and which ones a command touches
machine_order.py    makes the command that creates a cloud machine
drain.py        what still blocks the drain of a node; progress.py: the progress of a deployment
sealed.py           what the member key seals
certificates.py     which certificate serves a domain; challenges.py: answers to ACME servers
image_policy.py     what security policies say of images
indexes.py      rebuilds the indexes of a state
tenancy.py      what each namespace and tenant uses
confinement.py  keeps what users of single namespaces write off the process engine
node_addresses.py   which addresses lead to a node or to its link
pipeline_turns.py   which runs of pipelines wait for others of their tenant
data_uses.py    which specs use a secret or a config file
domains.py      which apps have a domain, and which nodes answer it
followed_apps.py    apps that restart after others
isolation_needs.py  which workloads depend on the packet rules of their node
writers.py      which tasks may write to a volume at the same time
anonymous_volumes.py  the volumes without a name in the spec that a replica finds again
volume_copies.py  questions about the copies of volumes' data, and the words for users
replica_volumes.py  the volumes of single replicas, and whom they belong to
events.py       the last 10,000 events; follow.py: streams of them that can be resumed
watch.py        waits until the replica has applied an index
snapshot.py     encodes and decodes the whole state machine; restoring.py: turns a backup into a new cluster's state
proposer.py     proposes a command at any node; the answer comes from the local replica
errors.py       the errors of a proposal
signature.py    signatures of webhooks
bounded_yaml.py  loads all YAML, within the limits of documents
timestamp.py    points in time in the API's format
durable.py      replaces files atomically and durably; other packages use it too
raft/           agreement on the log: PySyncObj, embedded and corrected
"""
