"""Floating IP addresses in clouds, which are moved through the provider's API because ARP has no effect.

driver.py           the provider interface: looks up an address and its possible hosts, and reassigns it
node_matching.py    matches cluster nodes to the provider's machines
plan.py             decides which node should hold an address, or explains why none can
controller.py       the leader's controller, which queries the provider and moves addresses
local_addresses.py  on every node, configures addresses that arrive without NAT, and reports to the leader

node_matching.py and plan.py do no I/O. Hivemind never allocates or releases an address, and never leaves one unassigned
on
purpose.
"""
