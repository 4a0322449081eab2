"""Writes the generated files of the clients."""

from scripts.clients import write

if __name__ == "__main__":
    write()
