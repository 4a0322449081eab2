"""Fencing: stops the traffic of a writer that has lost its lease, so that a failover cannot cause split brain.

The kernel expires the lease, because the daemon may be frozen or dead by then. A renewal has three steps, and is safe
wherever it stops: start a timer in the kernel, ask the leader, and let the packets follow that timer.

plan       pure: which volumes a network needs a lease on, and what a grant allows
networks   the steps of a renewal, and what is known of each fence; does nothing but through `interface`
keeper     renews the leases, reports to the cluster, and holds starts back
grants     who grants a renewal: the leader, else the mirrors, else an admin's `override`
promises   a mirror's side of that
interface  what is needed from the kernel
kernel     implements it with nftables in the containers' own network namespaces; `rules` encodes them
"""
