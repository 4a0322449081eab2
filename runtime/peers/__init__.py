"""RPC between nodes.

nodes      `Service` and `StreamingService` declare an operation; `Nodes` serves it, and calls it at any node
responses  the value or error that a node sends back, and the families of errors
channel    the protocols of the peer channel, which `hivemind.peer` implements; `errors` has its error tree
framing    sends messages on the channel's byte streams
pieces     sends and receives archives of any length, and declares the services that download or upload one
"""
