"""How a machine gets the program from a node, and replaces it by another.

program.py   packs the program that runs, with its libraries
script.py    the install script, install.sh, which contains unpack.py: gets the program, checks it and puts it in place
services.py  what the node that upgrades a cluster asks of the others
"""
