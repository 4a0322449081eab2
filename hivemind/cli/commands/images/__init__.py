"""Commands for images and registries.

build.py            ``hivemind image build``
image.py            ``hivemind image …``
local_engine.py     the Docker engine of the user's machine, over a blocking socket
push.py             ``hivemind image push``: brings an image of the local Docker engine to the cluster
registry.py         ``hivemind registry …``: logins to image registries, which are secrets
registry_bridge.py  a registry on loopback that passes all requests on to a cluster elsewhere
scan.py             ``hivemind image scan``
"""
