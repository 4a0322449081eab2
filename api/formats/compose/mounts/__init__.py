"""Decides which data each bind mount of a compose project gets. Does no I/O.

Written data has one home, which the cluster records (`consensus.model.mount_source`). A client only reports facts about
its files. The checks that need the rest of the cluster are in `api/stacks/mounts`.

facts.py     what a client reports about its mounted paths, and the homes that it gets in return
recorded.py  finds the recorded home of a source, by its path or by its origin
layout.py    gives each source its recorded home, or else decides once what it becomes
"""
