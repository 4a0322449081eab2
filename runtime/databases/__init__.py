"""Node-side support for database apps: managed PostgreSQL with replication, WAL archiving and upgrades.

`consensus.model.database` defines the terms. A writer is the node that runs the server, and a mirror is a node that
keeps a replica of its volume. "Pure" modules do no I/O.

peer_calls           handles the requests from the API and from a writer
node_component       wires up the modules below, and reacts to changes of the cluster state
helper_containers    runs helper containers from the database's image, next to its replica

On the server's node:

supervisor                 supervises one running server
psql_session               a `psql` session in the server's container
server                     queries and configures the server; `config_files` (pure) renders its configuration files
required_settings          pure: the settings that replication and archiving require; `data_directory_check` checks the
                           data directory
postmaster                 inspects the server's processes and files without logging in
wal_positions              pure: WAL positions and WAL file names
sync_replication           keeps a mirror as the synchronous standby, and records the standby in the cluster state
sync_replication_fallback  clears the recorded standby and unblocks commits while `sync_replication` cannot run
commit_alerts              alerts on blocked or unreplicated commits; `waiting_commits` measures how long commits are
                           blocked
archiving                  runs an archiver for each backup schedule, and raises the archive alerts
wal_archiver               uploads the WAL to the target of one backup schedule
wal_archive                reads and writes the WAL archive in a target; `wal_catalog` (pure) computes the restorable
                           times
wal_segments               maps archived WAL to the segment files of a restore or an export (pure)
archive_verification       reads an archive back, and marks the damaged objects
archive_inventory          lists all archives of a database; `history_selection` (pure) chooses the WAL history to
                           restore from
restore                    point-in-time recovery into a new volume; `restore_losses` reports what a restore discards
major_upgrade              runs the stages of a major upgrade; `upgrade_first_start` decides whether to roll the upgrade
                           back
major_version_conversion   builds a volume for another major version; upgrade_losses.sql finds what is not carried over
startup_dry_run            test-starts the service's own container on a copy of its data
workbench                  runs the steps of restores and conversions, which workbench.sh implements

On a mirror:

receivers     runs `pg_receivewal`, and manages the WAL files that it receives
failover_wal  adds the received WAL files to a volume copy that takes over in a failover
"""
