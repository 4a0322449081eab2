"""The floating addresses of this node.

services  what other nodes ask about them
probe     finds out whether an address is on a subnet of this machine, and whether another machine uses it
"""
