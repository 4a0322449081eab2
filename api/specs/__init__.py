"""Validates app and job specs, fills in defaults, and produces warnings.

anonymous_data.py   warnings about data in anonymous volumes, which does not survive the loss of its node
app_updates.py      updates of an app to a new spec, which its update strategy rolls out
mirror_warnings.py  warnings about the limits of a volume's copies, and about the effects of a new policy
data_access.py      who may use secrets and config files in containers and routes
data_body.py        the values of secrets and the contents of config files in request bodies
engine_warnings.py  warnings about specs that container engines interpret unexpectedly
identical_images.py keeps the running digest when a new one means the same image for the replicas
image_pins.py       resolves the images of a deploy to digests, once, at the node that receives the request
kept_images.py      when an update keeps the running digest although the tag may have moved
port_warnings.py    warnings about ports of the mode `host`
secret_values.py    compares the sealed values of secrets with given ones
side_by_side.py     looks up the images of a spec concurrently
stored_inputs.py    keeps a request from lending its permissions to what a less privileged user has stored
"""
