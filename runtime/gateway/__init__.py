"""Access to the containers of any node: logs, statistics, health and commands.

client    `ContainerGateway`: calls the services of a container's node
local     this node's containers, by its agent and its engine, and their services
logs      both ends of the streams of logs
exec      both ends of commands in containers, and of connections to their ports
ports     connects to ports of this node's containers
"""
