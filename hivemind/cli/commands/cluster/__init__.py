"""Commands for the cluster, its nodes and cloud machines.

cloud.py           ``hivemind cloud …``: machines at cloud providers
cluster.py         ``hivemind cluster …`` and ``hivemind leave``
install_source.py  finds the address from which a new machine downloads Hivemind
join_token.py      ``hivemind cluster token``: the tokens with which new nodes join
keys.py            ``hivemind cluster keys …``: the keys that encrypt gossip
node.py            ``hivemind node …``
node_add.py        ``hivemind node add``: installs Hivemind on another machine over SSH
node_reboot.py     ``hivemind node reboot``: drains, reboots and reactivates machines
node_pool.py       ``hivemind pool …``: node pools
upgrade.py         ``hivemind cluster upgrade``: rolling upgrades
upgrade_by_ssh.py  ``cluster upgrade --ssh``: runs the install script on nodes that cannot upgrade themselves
"""
