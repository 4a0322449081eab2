"""Checks and completes the specs of apps and jobs, and warns about them.

anonymous_data.py   warnings about data in anonymous volumes, which does not survive the loss of its node
app_updates.py      updates of an app to a new spec, which its update strategy rolls out
mirror_warnings.py  warnings about what a volume's copies cannot do, and about what a new policy sets off
data_access.py      who may use secrets and config files in containers and routes
data_body.py        the values of secrets and the contents of config files in request bodies
engine_warnings.py  warnings about what container engines make of a spec otherwise than its author may expect
identical_images.py keeps the running digest when a new one means the same image for the replicas
image_pins.py       resolves the images of a deploy to digests, once, at the node that receives the request
kept_images.py      when an update keeps the running digest although the tag may have moved
port_warnings.py    warnings about ports of the mode `host`
secret_values.py    compares the sealed values of secrets with given ones
side_by_side.py     asks about the images of a spec concurrently
stored_inputs.py    keeps a request from lending its rights to what a less privileged user has stored
"""
