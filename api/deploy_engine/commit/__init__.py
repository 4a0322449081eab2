"""Commits a plan atomically, with the records of its deploy.

submission.py         commits the first changes of a stack deploy together with its record
execution.py          commits a plan atomically
checkpoints.py        records the state that a stack deploy replaces
deploy_records.py     the rows that record stack deploys
generated_secrets.py  lets every deploy write and mount the secrets that Hivemind generates from stack settings
"""
