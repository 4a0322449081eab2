"""Stores, patches and validates a stack's settings.

store.py                   reads and writes a stack's settings
patch.py                   the request body that changes a stack's settings
patch_resolution.py        turns the patches and edits in that body into stored settings
patch_validation.py        validates those patches and edits
added_databases.py         the password, volume and image of add-on databases
legacy_variable_import.py  imports 0.7.0's Git variables
pipeline_variables.py      stores the variables that a client writes into a stack's pipeline
rollback_merge.py          which of the current settings a rollback keeps
secret_rows.py             the secrets in which stacks and releases store their own data
secret_variable_access.py  decides whether secret variables may be filled in for a request
variable_secrets.py        reads the secrets that variables refer to
variable_validation.py     checks variables that refer to other variables or clash with a database's URL variable
"""
