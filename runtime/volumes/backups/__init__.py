"""Scheduled backups of this node's volumes, as file archives or database dumps.

runner                 runs this node's backups and verifications, and reports their results
concurrency_slots      limits how many backups, verifications and restores run concurrently
volume_backups         creates, lists, verifies and restores backups
dump_execution         runs the commands that create and load dumps in containers
dump_restores          validates stored dumps, and loads them
mysql_dump_inspection  inspects the contents of a MySQL dump
dump_command_lines     builds the dump and restore command lines, with the scripts in `presets/`
dump_format            compresses a command's output, and marks it as a dump
dump_migration_records stores a dump's migration records next to it
incremental_store      stores and reads incremental backups; `increment_format` defines their format
encrypted_chunks       encrypts and decrypts stored data
naming_and_retention   pure: backup names, and which backups have expired
"""
