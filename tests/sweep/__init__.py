"""The sweep of odd values: every field of every write gets them, at a whole daemon on a host without a way out.

test_sweep.py   the slice and the soak
sealed_host.py  the host and the check of its isolation; seal.sh: its file system and network
sweep.py        the program that runs on that host: rounds of cases, and what counts as a fault
writes.py       a valid request for each write, and what makes the daemon use it; documents.py: compose and manifests
fields.py       the fields of a request, from the OpenAPI document; samples.py: valid values for them
odd_values.py   the odd values for a field
daemon.py       the daemon, and the faults in its log
scene.py        what exists throughout: the bystander, receivers, exports; stand_ins.py: the servers that they lead to
faults.py       the distinct faults, and the report
"""
