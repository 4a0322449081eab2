"""The checks that every command passes before it is proposed.

host_access/     what users may ask of nodes: an allow-list of the fields of specs, and of their values
image_checks.py  asks the security policies about the images of a request, before its command is proposed
pipeline_runs.py  what a run that deploys a stack may ask of the API
"""
