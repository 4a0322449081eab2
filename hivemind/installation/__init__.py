"""Distributes the program from a node to other machines, and replaces it in an upgrade.

program.py   packs the program that runs, with its libraries
script.py    the install script, install.sh, which contains unpack.py: gets the program, checks it and puts it in place
services.py  the calls from the upgrading node to the others
method.py    finds out how the running program was installed
swapper.py   the running daemon fetches and checks another node's program
watcher.py   runs outside the daemon: switches to that program, and rolls back if its daemon does not rejoin
trial.py     the new daemon shows the watcher that it has rejoined
"""
