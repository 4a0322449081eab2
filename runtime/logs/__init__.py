"""Retain, buffer and search container logs.

read_ahead     buffers a followed log, so that a slow reader loses no lines to the engine's log rotation
search         selects the lines that contain a text
retained_logs  retains the logs of removed containers for a day; `removed_container` describes such a container
"""
