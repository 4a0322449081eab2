"""Copies of volumes on other nodes. `services` has the calls between nodes."""
