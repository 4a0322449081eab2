"""The service `migrate` copies `change.py` here, under the name of its version."""
