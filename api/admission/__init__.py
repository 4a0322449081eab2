"""Admission checks, which every command passes before the API proposes it to Raft.

host_access/             controls access to the host from containers, with an allow-list of spec fields and their values
data_directory_guard.py  rejects a secret value that would move a database out of its volume
data_loss_guard.py       rejects requests that would replace a container whose database is outside its volumes
data_placement.py        keeps volume data on the nodes of its tenant
database_passwords.py    validates a new password for a managed database, and explains its effect
risky_value_warnings.py  warns about values that would immediately delete history, disable a protection or exhaust a
                         limit
image_checks.py          checks a request's images against the security policies
old_copies.py            rejects a new mount of a host path whose live data is in a volume
pipeline_run_limits.py   restricts the API calls of a stack's pipeline run
secret_references.py     rejects secret references that a container would receive as literal text
"""
