"""Commands for secrets and config files.

config_file.py  ``hivemind config-file …``
keyed_data.py   kubectl's flags for secrets and config files, whose values have keys
secret.py       ``hivemind secret …``
"""
