"""The floating addresses of this node.

services  what other nodes ask about them
listeners lets the API, the proxy and published ports answer at them
probe     finds out whether an address is on a subnet of this machine, and whether another machine uses it
"""
