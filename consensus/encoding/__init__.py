"""Encodings that all packages share.

bounded_yaml.py  the one place that loads YAML
digest.py        the version of a row, which clients see as an ETag
signature.py     signatures of webhooks: those that Hivemind checks, and those that it makes
timestamp.py     points in time in the API's format
"""
