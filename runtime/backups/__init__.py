"""Backups of whole stacks.

repository/   the encrypted repository of recovery points
"""
