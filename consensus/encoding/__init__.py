"""Encodings that all packages share.

bounded_yaml.py       the only YAML loader, with size and depth limits
expansion_limits.py   limits on how large a user's document may grow while it is parsed
row_digest.py         the content digest of a row, which clients see as an ETag
webhook_signature.py  webhook signatures, incoming and outgoing
timestamp.py          timestamps in the API's format
"""
