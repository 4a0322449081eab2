"""Reads command input: files, passwords, times and selectors.

data_source.py     reads the values of secrets and the contents of config files
label_selector.py  kubectl label selectors
option_groups.py   groups of flags that several commands have
password_input.py  passwords on standard input, which stay out of the shell history and the process list
secret_options.py  flags that name a file with a secret
seconds.py         the duration type of timeout flags
spec_file.py       reads request bodies from YAML and JSON files, in the encodings that editors write
"""
