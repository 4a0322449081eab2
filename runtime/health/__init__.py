"""Health checks of running containers, and their post-start and pre-stop actions.

plan       pure: derives what to probe, and how to judge the results, from the checks and a container
tracker    pure: derives the health of a container from the results of one check
checkup    pure: which checks of a container run now, and its health from the results of all of them
probes     runs one probe or action: a command, an HTTP or gRPC request, or a TCP connection
grpc_health   pure: the messages of the gRPC health service
port_verdict  pure: whether a container listens on the ports of its routes or the published ones, or has the wrong port
port_check    probes these ports until they listen
inferred_ports   pure: for which other ports a new container waits, and for how long
listener_check   watches where a container listens, and ends that wait
postgres_ping    asks a PostgreSQL whether it accepts connections
sockets    reads where a container's processes listen
prober     runs the checks of this node's containers periodically, and stores their results

`runtime.tasks.probing` derives the checks and actions of a container from its spec and its state, which has the
engine's id and the address. `Prober.start` runs the checks after each start, and calls back with each new verdict.
"""
