"""Compares the desired objects with the cluster state, and lists the changes of a deploy.

changes.py               the operations that turn the current stack into the desired one
stages.py                the changes that a deploy defers until its new services are healthy
content_versions.py      the versions of the secrets and config files that hold the contents of a stack's files
field_diff.py            the field-level diff of a plan, for display
image_digests.py         chooses the image digests of a deploy
pauses.py                the paused services that a deploy keeps or resumes
route_and_port_moves.py  the domains and ports that move from one app to another
spec_equivalence.py      keeps containers running whose desired spec is equivalent but written differently
stack_jobs.py            stops and starts a stack's scheduled jobs with the stack
volume_policies.py       the replication and failover settings that a file requests for its volumes
"""
