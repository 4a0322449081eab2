"""Encodings that all packages share.

bounded_yaml.py  the one place that loads YAML
digest.py        the version of a row, which clients see as an ETag
signature.py     webhook signatures, incoming and outgoing
timestamp.py     timestamps in the API's format
"""
