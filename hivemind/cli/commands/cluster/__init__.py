"""Commands for the cluster, its nodes and cloud machines.

cloud.py           ``hivemind cloud …``: machines at cloud providers
cluster.py         ``hivemind cluster …`` and ``hivemind leave``
install_source.py  where a new machine gets the program: from the node that the command line is connected to
join_token.py      ``hivemind cluster token``: the tokens with which new nodes join
keys.py            ``hivemind cluster keys …``: the keys that encrypt gossip
node.py            ``hivemind node …``
node_add.py        ``hivemind node add``: installs Hivemind on another machine over SSH
node_reboot.py     ``hivemind node reboot``: drains, reboots and activates machines
node_pool.py       ``hivemind pool …``: node pools
upgrade.py         ``hivemind cluster upgrade``: rolling upgrades
upgrade_by_ssh.py  its ``--ssh``: runs the install script on nodes whose daemons cannot upgrade themselves
"""
