"""State queries that the API, the leader and the nodes share, so that all get the same results. All are pure.

addresses.py        which addresses may float, and which nodes may hold them
adoptions.py        the adoptions of compose projects
alerts.py           the commands that make the stored alerts equal the observed problems
awaited_ports.py    the ports on which a replica must listen before it gets requests
expected_ports.py   the further ports on which it will probably listen, and for which it waits a limited time
certificates.py     which certificate serves a domain
clones.py           whether the namespace of a clone is in use, and when restore tests are due
confinement.py      keeps what users of single namespaces write off the process engine, where it would run as the
                    daemon's user
mirror_quota.py     what copies on other nodes, and automatic snapshots in use, add to the storage that quotas count
data_transfers.py   which new volumes get the files of the replica that they replace
data_uses.py        what uses a secret or a config file, and which versions of it
domains.py          which apps have a domain, and which nodes serve it
drain.py            the progress of a node's drain, and the reasons why tasks are still on the node
reboots.py          the current rolling reboot
dumps.py            where the commands of a backup schedule run, and whether they may
endings.py          apps that are stopped, replicas that have ended, and what that means for the apps that depend on
                    them
endpoints.py        whether the name of a service leads to its virtual address, and which replicas get its connections
first_start.py      whether the first replicas of a new app work
followed_apps.py    apps that restart after an app that they depend on was updated or restarted
git_stacks.py       the stacks that follow a git repository; stack_drift.py: how they differ from their commit
future_times.py     the timestamps that a wrong clock has dated in the future
hostnames.py        the hostname that a replica with data passes on to its successors
image_policy.py     what the security policies say of images
image_updates.py    which tags of an app are watched, and which new images it lacks
interruptions.py    whether an app that does not serve is about to, and which sites that affects
isolation_needs.py  which workloads depend on the packet rules of their node
job_dependencies.py  what a new version of a scheduled job waits for
leaving.py          what the cluster loses when a node leaves
lost_replicas.py    replicas on lost nodes, which stay until their successors serve
machine_order.py    builds the command that creates a cloud machine
machine_progress.py  what a new cloud machine reports about its installation
resumption.py       keeps a drain from stranding the replicas that an operation stops
operations.py       the table of conflicts between long operations; claims.py: what each of them claims
waits.py            which operations wait, and for what
migrations.py       migrations whose node is lost or drained
namespaces.py       the namespaces of rows
new_versions.py     the versions of secrets and configs that an app has yet to get
node_addresses.py   which addresses lead to a node of the cluster or to its link
authors.py          the permissions with which a version of a secret or config file was written
destinations.py     the settings that decide where an owned object sends data, and whose code it runs
devices.py          which devices of a node are in use
owners.py           whether an object may act for its owner; delegates.py: the automations that do
pipeline_turns.py   which pipeline runs must queue behind others of their tenant
undo.py             the copies that are kept to undo a restore or a deploy
failover_losses.py  what former writers have that their replicas did not get
pool_moves.py       first starts and rollouts that wait for a move into the storage pool
previews.py         what is due for the previews of pull requests
progress.py         the progress of a deployment; deadline.py: when it fails for lack of progress
singletons.py       compose services whose replica stops before its successor starts
provider_users.py   the users who log in at an OpenID Connect provider
second_factors.py   who has two-factor authentication, and who must set it up
replica_volumes.py  the volumes that belong to one replica of an app each: `data-2` to the second one
sealed.py           where the replicated state has values encrypted with the member key
stop_order.py       the shutdown order of apps that are stopped or deleted together
restores.py         the restores of a stack; restore_progress.py: what the restored services are doing
stack_history.py    the deploys, failed builds and restores of a stack as one list
root_causes.py      the first failure of a deploy or build, and the alerts that follow from it
unserved_domains.py  the saved domains of a stack that nothing serves
stack_property.py   the objects that are deleted with a stack
stack_state.py      the current deploy of a stack; inferred_state.py: the same below feature level 7
stack_rendering.py  the stored source of a stack, and what its services lack of its settings
runnable_images.py  images that no node's engine can run
stack_deploys.py    the deploys of a stack; deploy_progress.py: what the services of an open one are doing
stranded.py         tasks whose data is on a node that cannot run them, and the remedies
recovery.py         the best way to recover a volume from its backups or its WAL archive, and what that loses
database_passwords.py  the server of an added database's password, and the apps that still use an older one
data_holds.py      the hold on a database that writes outside its volumes, and the advice for it
unresolved_references.py  the secret references that a container would get as literal text, and their fix
deploy_points.py    which containers wait for a deploy's recovery point, and which point a rollback restores
update_snapshots.py which snapshots are due before updates, and which are in use
copy_records.py     queries about the copies of volume data, and their descriptions for users
volume_groups.py    which volumes are mounted together, and how many copies they are to have
architectures.py    which moves and restores change the CPU architecture of data
damage.py           which nodes have damaged data of a volume, and the alerts about that
databases.py        which node has all commits of a database, and which image its data needs
durable_responses.py  which volumes durable responses wait for, and which mirrors have their writes
volume_moves.py     what a node that is drained, removed or deleted still has of volumes with copies
writers.py          which tasks may write to a volume at the same time
volume_sharing.py   whether two apps were declared to share a volume, or one has taken it over from the other
domain_health.py    which domains fail, and since which deployment
protection.py       whether copies or backups protect the data of apps
backup_images.py    the images that a recovery point needs or lacks, and how a restore does without one
host_path_backups.py  which node holds an included host path, and whether backups may read it
stack_backups.py    what the backup policy covers, when each stack is due, and which data has no backup
backup_checks.py    the recorded check of recovery points, as the API and alerts describe it
verify_budget.py    how much each scheduled restore test may download
"""
