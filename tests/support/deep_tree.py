"""A directory that is nested more deeply than Python's functions for trees can go."""

import os
from pathlib import Path

LEVELS = 1010


def make_nested_directories(directory: Path) -> None:
    """Make LEVELS directories in one another, with a file in the last. pytest cannot remove them: remove them again."""
    folder = os.open(directory, os.O_RDONLY)
    for _ in range(LEVELS):
        os.mkdir("d", dir_fd=folder)
        below = os.open("d", os.O_RDONLY, dir_fd=folder)
        os.close(folder)
        folder = below
    os.close(os.open("deepest", os.O_CREAT, dir_fd=folder))
    os.close(folder)
