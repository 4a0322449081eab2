"""Commands that list containers, run programs in them, copy their files and forward their ports.

container.py      ``hivemind container …``
cp.py             ``hivemind cp``: copies files into and out of containers, as `docker cp` does
exec.py           ``hivemind container exec``
exec_terminal.py  connects this terminal, or standard input and output, to a command in a container
port_forward.py   ``hivemind port-forward``: forwards local ports to a container, through any node
tar_stream.py     packs, renames and unpacks tar archives as streams
"""
