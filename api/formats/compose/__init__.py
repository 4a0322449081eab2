"""The Compose file format: loads a project, and translates it into apps, volumes, secrets and configs.

The resulting apps carry the label ``hivemind.stack``, so every app feature works for them. Deploys and other operations
on stacks are in `api/stacks`.

extensions/             the `x-hivemind` extension fields of compose files
loader/                 loads compose projects as ``docker compose config`` does, including their local files
mounts/                 decides which data each bind mount of a compose project gets
traefik/                translation of Traefik's labels and static configuration into Hivemind routes
aliases.py              DNS aliases of the services in a compose project
devices.py              translates `devices`, `gpus` and the device reservations of a compose service
files.py                API types that carry a compose file as text, together with the files that it refers to
model.py                structs for the supported part of the output of ``docker compose config --format json``
networks.py             maps the networks of a compose project, and their members, to cluster networks
partial_deploys.py      summarises the compose services that a partial deploy (`--only`) leaves out
project.py              translates a compose project into a stack's apps, jobs, volumes, secrets and configs
server_side_parsing.py  parses a compose file on the server, from its text and the supporting files that the client sent
secret_fields.py        substitutes the values of secret variables into compose fields that cannot hold references
service.py              translates one compose service into an app spec
shared_network.py       merges compose services that share a network namespace into one app with sidecars
translation.py          translates a compose project into a stack's objects, taking the current cluster state into
                        account
unsupported_keys.py     warnings and refusals for compose service keys that Hivemind does not support
volume_names.py         resolves a compose volume's `name:` to the existing cluster volume, even if its key has changed
web_ports.py            suggests the services and ports of a compose project that a domain could be routed to
"""
