"""Floating addresses that a cloud provider routes, where ARP has no effect.

driver.py    what a provider tells about an address and the machines for it
hosts.py     which machine each node is
plan.py      which node should have an address, and what is wrong if none can
keeper.py    the leader's part, which asks the provider and moves the address
links.py     each node's part: it has the addresses that arrive untranslated, and tells the leader what identifies it

hosts.py and plan.py are pure. An address is never allocated, released or left unassigned on purpose.
"""
