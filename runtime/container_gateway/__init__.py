"""Access to containers on any node: logs, statistics, health, commands and files.

client          `ContainerGateway`, which routes each request to the container's node
local_handlers  serves those requests for this node's containers, using its agent and its engine
logs            the client and server sides of log streaming
exec            the client and server sides of commands in containers, and of connections to their ports
ports           connects to the ports of this node's containers
"""
