"""Read the input of CLI commands: files, passwords, durations and selectors.

secret_and_config_input.py  reads the values of secrets and the contents of config files
label_selector.py           evaluates kubectl label selectors
option_groups.py            combines click options that several commands share
backup_options.py           shared flags for a backup location, its passphrase and a recovery point
password_input.py           reads passwords from a prompt or standard input, to keep them out of the shell history
secret_options.py           flags that take the path of a file containing a secret
duration_type.py            the duration type of timeout flags
trailing_command.py         commands that take a target and a command line, with flags and ``--`` between them
spec_file.py                reads request bodies from YAML and JSON files, in any common text encoding
"""
