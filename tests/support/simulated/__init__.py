"""A cluster of whole daemons in the test's process, under simulated time.

| module | job |
| --- | --- |
| `cluster` | `SimulatedCluster`, which tests use in the same way as a `Cluster` of real daemons |
| `loop` | the event loop of all its daemons, and the rules by which its clock moves |
| `timers` | that clock, and cheap sleeps |
| `faults` | partitions, crashes, freezes, slow disks, wrong clocks and outages, for a cluster with a seed |
| `lockstep`, `randomness`, `hash_order` | what makes a run with a seed repeatable |
| `network` | its connections and datagrams, in memory |
| `host`, `kernel` | the machine of a node, and what its daemon gets from it |
| `btrfs`, `fence`, `raft_disk` | stand-ins for the storage pool, for nftables, and for Raft's threads |
| `wall_clock` | a `time.time` that follows this clock |
| `engine` | the containers, logs and volumes of one node |
| `programs` | the Python functions that run in containers |
| `machines` | installed machines, whose swaps restart the daemons |
| `pipelines` | runs of git stacks, with a real git server and child process |
| `git_runs` | the same under simulated time, with stand-ins for both |
| `apps` | an app whose programs can be counted |
| `haproxy` | a stand-in for HAProxy |
| `compose_projects` | a docker compose project on a simulated engine, for a stack to adopt |
"""
