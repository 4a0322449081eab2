"""The daemon of a node: its process, its assembly from components, and their start and stop order.

components/                builds the daemon's components: long-running tasks that the supervisor restarts after an
                           error
git/                       the node's side of git stacks: inspecting a repository, and deploying a commit
host/                      the daemon's view of its machine: container engine, hardware, addresses and data directory
monitors/                  monitors that raise alerts about this node
assembly.py                builds a node's core (Raft, state machine and peer channel), and then its gossip membership
core.py                    the core services that all components depend on, such as Raft and the state machine
daemon.py                  runs a node: starts its components in order, and stops them on request or after the node has
                           left
secret_config_values.py    provides the values of secrets and config files to this node's containers
import_tuning.py           makes the daemon's imports faster and smaller
memory_tuning.py           tunes the daemon's two memory managers: glibc's malloc and Python's garbage collector
process.py                 the entry point: sets up logging, signals, the engine and the node's identity, then runs the
                           node
restart.py                 restarts the daemon with `exec`
secret_reader.py           reads the values of secrets that settings and pipelines refer to by name
signals.py                 the daemon's signal handling: SIGTERM and SIGINT stop it, and SIGHUP reloads its settings
sole_node_cert_renewal.py  renews the expired certificate of a single-node cluster, where no other node could readmit
                           the node
"""
