"""Raft log entries, and the feature levels that keep mixed-version clusters compatible.

entry.py           the encoding of commands in the log
errors.py          the exceptions that a proposal can raise
feature_levels.py  feature levels, which keep a command out of the log until every node can apply it
struct_fields.py   reflection helpers: a struct's fields, and the struct types that they can contain
"""
