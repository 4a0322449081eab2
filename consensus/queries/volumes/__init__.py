"""Queries about volumes: writers, mirrors, moves and managed databases.

adoptions.py              adoptions, in which a stack takes over a running Docker Compose project and its data
architecture_warnings.py  warns when a volume move or a restore puts data on a node with a different CPU architecture
copy_records.py           queries about the copies of a volume's data on the nodes, and user-facing descriptions of them
corruption_alerts.py      computes alerts about corrupted volume data from the reports of the nodes' storage pools
data_holds.py             data holds, which protect a database that is accidentally writing outside its volumes
data_transfers.py         decides which newly mounted volumes are filled with the files of the replica being replaced
databases.py              queries about managed PostgreSQL databases: WAL streaming and major versions
durable_responses.py      routes with `durable_responses`, which delay a response until its writes are on a mirror
failover_losses.py        describes the writes that a failover left on the former writer, for one alert per stack
forced_deletion.py        finds the tasks that the forced deletion of a volume stops
host_path_homes.py        decides on which node an app or job must run because of its host paths
host_path_moves.py        plans which users of a host path follow it to another node
mirror_quota.py           computes how much mirrors and mounted automatic snapshots add to a tenant's storage usage
per_replica_volumes.py    queries about per-replica volumes, such as `data-2` for the second replica of an app
pool_moves.py             decides which first starts and rollouts wait for a volume to move into the btrfs storage pool
single_writer_rule.py     enforces the single-writer rule: decides which tasks may write to a volume at the same time
update_snapshots.py       queries about the volume snapshots taken automatically before app updates
volume_groups.py          queries about replicated volumes: their groups, policies, storage pools and failover
                          conditions
volume_sharing.py         distinguishes two apps that intentionally share a volume from one app taking it over from
                          another
"""
