"""The checks that every command passes before it is proposed.

host_access/     what users may ask of nodes: an allow-list of the fields of specs, and of their values
data_placement.py  keeps the data of volumes on the nodes of their tenant
numbers.py       warns of numbers that would delete history, end a protection or fill a limit at once
image_checks.py  asks the security policies about the images of a request, before its command is proposed
pipeline_runs.py  what a run that deploys a stack may ask of the API
secret_references.py  refuses secret references that a container would get as literal text
"""
