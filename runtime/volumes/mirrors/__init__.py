"""Replicates volumes to other nodes with btrfs snapshots.

Volumes are replicated in groups. A group's writer is the node whose containers use the volumes, and its mirrors are the
nodes that hold replicas. A round is a set of snapshots of the group's volumes at one instant. A link sends rounds to
one mirror, and a handover is a planned move to a mirror. `consensus.model.volume_group` defines these terms in full.

services     the peer calls between the leader, writers and mirrors
node         wires up the modules below, and follows the cluster state
store        this node's snapshots, and its record of which are complete
pool_health  scrubs the storage pool, and tracks damaged volumes and replicas

On a group's writer:

writer                runs the group's links and its handover; `writer_deps` holds their dependencies
snapshot_rounds       takes the group's snapshots, and deletes those that no mirror needs
lineage               pure: snapshot names that reveal if the writer's disk was rolled back
consistent_snapshots  takes consistent snapshots of several volumes, and freezes containers if that keeps failing
sender                the link that sends rounds to one mirror
handover              the writer's steps in a planned move

For durable responses, which are delayed until the request's writes are replicated:

barrier             on the responding node: waits until all writers of the namespace confirm their writes
write_confirmation  on a writer: serves the calls of `barrier`
in_sync             on a writer: tracks which mirrors must have a write, and records that set in the Raft log
write_loss_tracker  on a writer: tracks how long its volumes have gone without losing a write

On a mirror:

receiver        receives rounds
promotion       reports the received rounds, and turns them into live volumes
promises        promises not to be promoted, so that a writer can renew its lease without a leader
lag_clock       measures the age of a round by the mirror's own clocks
image_prefetch  pre-pulls the images of the group's apps
cleaner         removes snapshots on request, and retains those that the cluster has no record of

Between writer and mirror:

wire             the messages of a link, and the relay of their data
btrfs_processes  runs `btrfs send` and `btrfs receive`
"""
