"""How a machine gets the program from a node, and replaces it by another.

program.py   packs the program that runs, with its libraries
script.py    the install script, install.sh, which contains unpack.py: gets the program, checks it and puts it in place
services.py  what the node that upgrades a cluster asks of the others
method.py    finds out how the running program was installed
swapper.py   the running daemon fetches and checks another node's program
watcher.py   outside of the daemon: switches to that program, and back if its daemon does not rejoin the cluster
trial.py     the new daemon shows the watcher that it has rejoined
"""
