"""Encodings that all packages share.

bounded_yaml.py       the only YAML loader, with size and depth limits
row_digest.py         the content digest of a row, which clients see as an ETag
webhook_signature.py  webhook signatures, incoming and outgoing
timestamp.py          timestamps in the API's format
"""
