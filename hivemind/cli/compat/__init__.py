"""Translates the commands of Docker, Swarm, docker compose, kubectl and Nomad to Hivemind commands.

translation_rules.py  pattern rules that translate commands of Docker, Swarm, kubectl and Nomad
verb_completion.py    shell completion after the first word of another tool's command, such as ``get``
compose.py            translates docker compose commands
kubectl.py            translates kubectl commands whose flags have a different form in Hivemind
swarm.py              translates the flags of ``docker service create`` and ``docker service update``
"""
