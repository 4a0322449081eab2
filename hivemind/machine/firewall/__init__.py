"""The firewall check of `hivemind doctor`: find which of a node's packets this machine's firewall drops.

A firewall's default policy and the ports in its rules reveal little. For example, firewalld has an accept policy but
rejects in its last rule, and any rule may apply only to one zone, interface or set of senders. The check therefore
simulates packets passing through the rules.

packet_simulation.py  a model of chains and rules, and the simulation of a packet in them
nftables.py           parses the output of `nft --json list ruleset`
iptables.py           parses the output of iptables-save
findings.py           tests the packets that a node needs, and suggests commands that allow them
inspection.py         reads the machine's rules and interfaces; the only module that does I/O
"""
