"""Adoption of a running docker compose project as a stack, with its data.

container_comparison.py  compares a compose container, field by field, with the stack service that replaces it
broken_connections.py    finds the network connections that the adoption breaks
data_copy_plan.py        plans which of the project's data is copied to which volume of the stack
image_pinning.py         pins the stack to the images that the project is already running
messages.py              request and response types
planner.py               plans an adoption
project_search.py        finds the compose project that a stack would adopt
shared_data.py           finds the data that the project shares with other containers
"""
