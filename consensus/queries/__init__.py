"""Pure queries over the cluster state, shared by the API, the leader and the nodes so that all agree.

A folder may import only the folders listed below it.

stacks/                     whole stacks: the progress of deploys and restores, history, drift and previews
mount_sources/              the project folders that stacks mount, and the volumes that hold their files
nodes/                      drains, node removal and cloud machines
rollouts/                   when a new version of an app or job may start, its progress and its deadline
operations/                 long-running operations and their mutual exclusion
network/                    addresses, service endpoints, domains and certificates
backups/                    backups, restores, clones and undo copies
volumes/                    writers, mirrors, moves and managed databases
security/                   users, object owners, tenant confinement and encrypted values
apps/                       apps and their replicas: dependencies, images, ports, secrets and configs
deploys/                    the records of stack deploys: specs, sources, checkpoints and migration results
alert_reconciliation.py     computes the commands that raise and resolve alerts, to match the observed problems
deleted_namesakes.py        finds the recently deleted row that an unqualified name may have been meant for
future_timestamps.py        finds and corrects stored timestamps that lie in the future because a clock was wrong
namespace_authorization.py  finds the namespaces that a command touches, and checks the permissions for them
namespace_contents.py       what a namespace contains, and whether it is in use
namespace_ownership.py      which ownership of a namespace stored data belongs to
root_causes.py              finds the root cause of a failed deploy or build, and the services and alerts it affects
unrunnable_images.py        finds images that no node's engine can run, so that a deploy does not wait for them
"""
