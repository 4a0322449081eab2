"""Admission checks, which every command passes before it is proposed.

host_access/     node access control: an allow-list of spec fields and their values
data_holds.py    keeps the container of a database that writes outside its volumes
data_placement.py  keeps volume data on the nodes of its tenant
database_passwords.py  checks a new password of an added database, and says what it does
numbers.py       warns about numbers that would delete history, end a protection or exhaust a limit at once
image_checks.py  checks a request's images against the security policies
pipeline_runs.py  the API calls that a stack's pipeline run may make
secret_references.py  refuses secret references that a container would get as literal text
"""
