"""Adoption of a running docker compose project as a stack, with its data.

container_comparison.py  field-by-field comparison of a compose container with the stack service that replaces it
cut_connections.py       finds the network connections that break when a stack adopts a running docker compose project
data_plan.py             plans which data of a docker compose project is copied to which volume of the adopting stack
images.py                pins a stack that adopts a running docker compose project to the images already in use
messages.py              request and response types for adoption, in which a stack takes over a running docker compose
                         project
planner.py               plan an adoption, in which a project running under `docker compose` is taken over as a Hivemind
                         stack
project_search.py        finds the docker compose project that a stack would adopt (take over with its data)
shared_data.py           finds the data that a docker compose project shares with other containers, before a stack
                         adopts it
"""
