"""Stacks: the apps, volumes, secrets and configs of a compose file, each stack in a namespace of its own.

compose.py   the compose model
service.py   a service as an app; notes.py: keys that are not honoured
routes.py    domains of services; traefik.py: those in labels of Traefik, with redirect_regex.py
traefik_labels.py   those labels by router and middleware; traefik_rules.py: the rules of routers
traefik_static.py   Traefik's own settings; traefik_overlaps.py: guards that another route would undercut
aliases.py   other names of services; networks.py: who is in which network
shared_network.py   services that share a network, as one app
project.py   a project as apps, volumes and contents
wanted.py    what a stack or Kubernetes manifests ask for
files.py     compose files as text; stored_files.py: those of the last deploy
changes.py   the operations that turn what the cluster has into what is wanted; deploying.py: carries them out

A stack has no row. Its apps carry the label ``hivemind.stack``, so everything that works with apps works with them.
"""
