"""RPC between nodes.

rpc        `Service` and `StreamingService` declare an operation; `Nodes` serves it, and calls it on any node
responses  the value or error that a node sends back, and how each family of errors is encoded
channel    the interfaces of the node-to-node channel, which `hivemind.peer` implements; `errors` has its exceptions
framing    sends messages on the channel's byte streams
chunks     sends and receives archives of any size in chunks, and declares download and upload services
"""
