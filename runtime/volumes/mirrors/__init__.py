"""Volume replication to other nodes. `consensus.model.volume_group` defines the terms.

services   the calls between the leader, writers and mirrors
node       assembles the modules below, and follows the state
store      this node's snapshots, and its record of the complete ones
health     scrubs the pool, and knows which volumes and replicas in it are damaged

On a group's writer:

writer     runs the group's links and its handover
rounds     takes the group's rounds, and deletes the snapshots that no mirror needs
lineage    pure: snapshot names, which reveal that the writer's disk was reverted
instants   snapshots of several volumes at one instant; `freezer` pauses containers if that keeps failing
sender     the link that sends rounds to one mirror
handover   the writer's steps of a planned move

For durable responses:

barrier    on the node with the response: waits until all writers of the namespace confirm their writes
tickets    on a writer: serves these calls
in_sync    on a writer: which mirrors must have a write, and their record in the log
continuity on a writer: for how long its volumes have lost no write

On a mirror:

receiver   receives rounds
promotion  reports rounds, and makes volumes of them
stamps     the age of a round, by the mirror's own clocks
images     pre-pulls the images of the group's apps
cleaner    removes snapshots on request, and keeps those without a record

Between the two:

wire       the messages of a link, and the relay of their data
programs   runs `btrfs send` and `btrfs receive`
"""
