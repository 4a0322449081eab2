"""The driver of `.ci/run`. It uses only the standard library, because its first step installs everything else.

__main__  the steps of the gate, and the command line
steps     runs steps side by side, each when those before it have passed, and measures them
summary   the last lines of a run
"""
