"""Log entries, and the feature levels that gate them.

entry.py          the encoding of commands in the log
errors.py         the errors of a proposal
features.py       feature levels, which keep commands out of the log that some node cannot apply
struct_fields.py  the fields of structs, and the structs that their values can contain
"""
