"""Fencing for replicated volumes: blocks a writer's traffic when its lease expires, to prevent split brain.

The writer is the node whose containers write to a volume, and its mirrors hold the volume's replicas. A fence is a
packet filter in a container's network namespace. The kernel expires the lease, because the daemon may be frozen or dead
by then. A renewal has three steps, and is safe wherever it is interrupted: start a timer in the kernel, ask the leader,
and tie the packet filter to that timer.

plan             pure: decides which volumes a container network needs a lease on, and whether a granted lease suffices
networks         the steps of a renewal, and the known state of each fence; acts only through `interface`
lease_renewer    renews the leases, reports to the cluster, and delays container starts
lease_requests   obtains a renewal from the leader, the mirrors, or an admin's `override`, in that order
fences           the interface through which the agent uses fencing
interface        the kernel operations that fencing needs
kernel           implements them with nftables in the containers' network namespaces; `rules` encodes the rules
"""
