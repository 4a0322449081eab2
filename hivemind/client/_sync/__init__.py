"""The blocking client, generated from `_async` by scripts/sync_client.py.

methods.py           combines all methods of the client
requests.py          untyped requests to any path; retries.py: their retries and failover
transport.py         requests and streams over httpx2; items.py: iterates over a streamed response
operations.py        the base class of the typed methods, with support for paginated lists
output.py            streams container output; logs.py: the methods that read logs
archives.py          streaming downloads and uploads: volumes, files, and backups of the replicated state

nouns.py combines the other modules. `python -m scripts.clients` generates them, one for each group of resource types.
"""
