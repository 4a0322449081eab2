"""Translates the commands of Docker, Swarm, docker compose, kubectl and Nomad.

commands.py         commands of Docker, Swarm, kubectl and Nomad, and what they mean here
completed_words.py  what completion offers after the first word of another tool, such as ``get``
compose.py          commands of docker compose, and what they mean here
kubectl.py          commands of kubectl whose flags have another form here
swarm.py            the flags of ``docker service create`` and ``docker service update``, and what they are here
"""
