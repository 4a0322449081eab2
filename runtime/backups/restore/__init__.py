"""This node's part in the restores of stacks. See `consensus.model.restore`.

node     follows the state, retries, and reports
checks.py  checks the databases of restore tests
excluded_files  adds the live files that backups exclude to restored data
fetch    fills the new copy of a volume, and loads a dump after the swap
"""
