"""Commands for secrets and config files.

config_file.py  ``hivemind config-file …``
keyed_data.py   kubectl-style flags that create secrets and config files from key-value pairs
secret.py       ``hivemind secret …``
"""
