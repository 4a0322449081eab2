"""The replicated state: immutable tables, their indexes, and the names of their rows.

anonymous_volumes.py  which anonymous volumes a replica will find again (see model/anonymous_volume.py)
declaration.py        how the State declares a table: beside the type of its field, in one place
indexes.py            rebuilds the indexes of a State from its tables
lookups.py            indexes that find the rows of a table by what they contain
names.py              resolves names to rows
persistent_map.py     an immutable mapping whose changed copies share most of their memory with it
state.py              the replicated state: immutable tables and their indexes
tables.py             the tables that the fields of `State` declare, and what follows from their declarations
timestamps.py         every stored timestamp, and what happens to it after a clock was ahead
tenancy.py            how much each namespace and tenant uses, by the specs of its rows
"""
