"""Addresses, secret files and interrupts: what the daemon and the commands both need from the operating system.

advertise_address.py  detects this machine's advertised address, even during boot
exception_groups.py   extracts the first error from an exception group
interruptible.py      runs async code so that Ctrl-C cancels it
secret_files.py       reads passwords, passphrases and keys from files
"""
