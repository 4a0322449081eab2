"""Commands for images and registries.

build.py            ``hivemind image build``
image.py            ``hivemind image …``
local_engine.py     a blocking client for the Docker engine on the user's machine
push.py             ``hivemind image push``: pushes an image from the local Docker engine to the cluster
registry.py         ``hivemind registry …``: registry credentials, which are stored as secrets
registry_bridge.py  a loopback registry proxy that forwards all requests to a remote cluster
scan.py             ``hivemind image scan``
"""
