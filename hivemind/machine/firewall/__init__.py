"""Determines for `hivemind doctor` which of a node's packets this machine's firewall drops.

A firewall's policy and the ports in its rules say little: firewalld accepts by policy and rejects in its last rule, and
any rule may apply only to a zone, a link or some senders. So the packets are traced through the rules.

rules     pure: chains and rules as values, and the fate of a packet in them
nftables  pure: reads them from `nft --json list ruleset`
iptables  pure: reads them from iptables-save
findings  pure: the packets of a node, what happens to them, and the commands that let them pass
reading   runs these programs, and looks at the machine's links
"""
