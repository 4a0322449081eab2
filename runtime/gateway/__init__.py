"""Access to the containers of any node: logs, statistics, health and commands.

client    `ContainerGateway`: asks this node's containers directly, and those of other nodes over the peer channel
local     this node's containers, by its agent and its engine, and their services
logs      both ends of the streams of logs
exec      both ends of commands in containers, and of connections to their ports
files     both ends of copies of containers' files
ports     connects to ports of this node's containers
"""
