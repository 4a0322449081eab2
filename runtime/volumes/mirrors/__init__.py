"""Copies of volumes on other nodes. The words are those of `consensus.model.volume_group`.

services   the calls between the leader, writers and mirrors
node       puts the modules below together, and follows the state
store      this node's snapshots, and its record of the complete ones

On a group's writer:

writer     runs the group's links and its handover
rounds     takes the group's rounds, and deletes the snapshots that no mirror needs
lineage    pure: the names of snapshots, which show that the writer's disk went back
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
images     pulls the images of the group's apps ahead
cleaner    follows the orders to remove snapshots, and keeps those without a record

Between the two:

wire       the messages of a link, and the relay of their data
programs   runs `btrfs send` and `btrfs receive`
"""
