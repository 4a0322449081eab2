"""Database apps. `consensus.model.database` defines the terms.

services      the calls of the API and of a writer
node          assembles the modules below, and follows the state
versions      keeps an image from starting on the data of another major version
helpers       containers of the database's image beside its replica

On the node of the server:

watch         the work for one running server
session       a `psql` in the server's container
server        queries and changes the server; `settings` is pure, and has the text of its files
preconditions pure: the settings that replication and the archive depend on; `layout` checks the data directory
postmaster    the server's processes and files, without a login
positions     pure: WAL positions and file names
confirmation  keeps a mirror as the synchronous standby, and the cluster's record of it accurate
fallback      withdraws that record, and releases the commits, while `confirmation` cannot run
commit_alerts the alerts about both; `waiters` measures for how long commits are blocked
archiving     runs an archiver for each backup schedule, and raises their alerts
archiver      sends the WAL to the target of a backup schedule
repository_archive.py  the archive in the backup repository
archive       reads and writes the WAL in that target; `catalog` is pure, and says what it can restore
verification  reads an archive back, and marks what is damaged
survey        reads what all archives of a database have; `histories` is pure, and chooses among their histories
restore       point-in-time recovery into a new volume; `restore_losses` says what that drops
point_replay  replays the archive on a recovery point, for the restore of a stack
upgrade       runs the stages of a major upgrade; `first_start` decides whether it is rolled back
conversion    makes a volume for another major version; upgrade_losses.sql finds what that drops
rehearsal     starts the service's own container on a copy of its data
workbench     runs the steps of restores and conversions, which are in workbench.sh

On a mirror:

receivers     runs `pg_receivewal`, and keeps its files
replay        adds these files to a copy that takes over
"""
