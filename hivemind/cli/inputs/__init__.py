"""Reads what users give to commands: files, passwords, times and selectors.

data_source.py     reads the values of secrets and the contents of config files
label_selector.py  kubectl's selectors of labels
option_groups.py   groups of flags that several commands have
password_input.py  passwords on standard input, where neither the shell's history nor a list of processes shows them
seconds.py         times to wait, as flags have them
spec_file.py       reads request bodies from YAML and JSON files, in the encodings that editors write
"""
