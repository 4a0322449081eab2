"""Health checks of running containers, and their post-start and pre-stop actions.

probe_plan      derives what to probe, and how to evaluate the results, from the checks and a container (no I/O)
tracker         derives a container's health from the results of one check (no I/O)
aggregation     decides which checks are due, and combines all their results into one health (no I/O)
probes          runs one probe or action: a command, an HTTP or gRPC request, or a TCP connection
grpc_health     the messages of the gRPC health service (no I/O)
port_verdict    decides whether a container listens on its routed or published ports, or on the wrong port (no I/O)
port_check      probes those ports until they accept connections
inferred_ports  decides which other ports a new container must open to be ready, and how long to wait (no I/O)
listener_check  polls a container's listening sockets, and ends the wait for inferred ports
postgres_ping   asks a PostgreSQL server whether it accepts connections
sockets         reads the listening sockets of a container's processes
prober          runs the checks of this node's containers periodically, and stores their results

`runtime.tasks.health_check_planning` derives a container's checks and actions from its spec and its state, which has
the engine's id
and the address. `Prober.start_checks` runs the checks after each start, and calls back with each new verdict.
"""
