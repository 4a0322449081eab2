"""The replicated cluster state: immutable tables, their indexes, and name resolution.

anonymous_volumes.py  which anonymous volumes a replacement replica inherits (see model/anonymous_volume.py)
table_declaration.py  `Table`, the annotation that declares a field of `State` as a table
index_rebuild.py      rebuilds the indexes of a State from its tables
secondary_indexes.py  secondary indexes that find a table's rows by their content
name_resolution.py    resolves namespaced names to row keys
persistent_map.py     an immutable mapping with structural sharing
state.py              `State`, which holds the tables and their indexes
tables.py             the registry of the tables that `State` declares, and helpers that work on any table
timestamps.py         classifies the stored timestamps, for correcting them after a clock ran ahead
quota_usage.py        resource usage per namespace and tenant, computed from their specs
"""
