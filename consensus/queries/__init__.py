"""Pure queries over the cluster state, shared by the API, the leader and the nodes so that all agree.

apps/                       queries about apps and their replicas: rollout progress, dependencies and placement
                            constraints
backups/                    queries about backups, restores, clones and undo copies
network/                    queries about networking: addresses, service endpoints, domains and certificates
nodes/                      queries about nodes: drains, reboots, removal and cloud machines
security/                   queries about users, object owners, tenant confinement and encrypted values
stacks/                     queries about stacks: deploys, history, git sources, and conflicts between long operations
volumes/                    queries about volumes: writers, mirrors, moves and managed databases
alert_reconciliation.py     computes the commands that raise and resolve alerts, to match the observed problems
deleted_namesakes.py        finds the recently deleted row that an unqualified name may have been meant for
future_timestamps.py        finds and corrects stored timestamps that lie in the future because a clock was wrong
namespace_authorization.py  finds the namespaces that a command touches, and checks the permissions for them
namespace_contents.py       what a namespace contains, and whether it is in use
namespace_ownership.py      which ownership of a namespace stored data belongs to
root_causes.py              finds the root cause of a failed deploy or build, and the services and alerts it affects
unrunnable_images.py        finds images that no node's engine can run, so that a deploy does not wait for them
"""
