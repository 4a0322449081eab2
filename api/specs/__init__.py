"""Validates app and job specs, fills in defaults, and produces warnings.

anonymous_volume_guard.py      refuses an update that mounts something else over the files of an anonymous volume
anonymous_volume_warnings.py   warnings about data in anonymous volumes, which does not survive the loss of its node
app_updates.py                 updates an app to a new spec, which its update strategy rolls out
replication_warnings.py        warnings about the limits of a volume's replication, and the effects of a new policy
secret_and_config_access.py    permission checks for using secrets and config files in containers and routes
secret_and_config_decoding.py  decodes secret values and config file contents from request bodies
engine_warnings.py             warnings about specs that container engines interpret unexpectedly
identical_images.py            keeps the running digest if a new digest resolves to the same image for the replicas
image_digest_pinning.py        resolves the images of a deploy to digests, once, on the node that receives the request
local_image_warnings.py        warnings about images that an app with a replicated volume would lack after a failover
retained_digests.py            decides when an update keeps the running digest even though the tag may have moved
port_warnings.py               warnings about ports published in `host` mode
secret_comparison.py           compares the encrypted values of secrets with plaintext values
parallel_image_lookup.py       looks up the images of a spec concurrently
stored_input_guard.py          prevents privilege escalation through inputs that a less privileged user has stored
volume_contents.py             asks nodes whether a changed mount would hide the files in a volume
"""
