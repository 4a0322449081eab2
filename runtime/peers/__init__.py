"""How nodes call each other.

nodes      `Service` declares an operation of a node; `Nodes` calls it at this node or another, and serves it
responses  the value or error that a node sends back, and the families of errors
channel    the protocols of the peer channel, which `hivemind.peer` implements; `errors` has its error tree
framing    sends messages on the channel's byte streams
pieces     sends and receives archives of any length
"""
