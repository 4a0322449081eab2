"""Prints the results that need more than a table.

log_lines.py      the lines of several logs beside each other
replication.py    the copies of volumes as people read them
"""
