"""Install Hivemind on other machines from a running node, and replace the installed version in an upgrade.

A "swap" is the replacement of one machine's installed version with another.

interpreter.py  downloads the private interpreter, for machines that lack Python 3.15
program.py      packs the running version of Hivemind, its libraries and that interpreter as an archive
script.py       renders install.sh, which embeds unpack.py to download, verify and unpack that archive
services.py     the peer services that the node coordinating an upgrade calls on the others
method.py       detects how the running version was installed
swapper.py      runs in the old daemon: downloads and verifies another node's version
watcher.py      runs outside the daemon: switches versions, and rolls back if the new daemon does not rejoin
trial.py        runs in the new daemon: sends heartbeats to the watcher once it has rejoined
"""
