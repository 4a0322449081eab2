"""The daemon's view of its machine: container engine, hardware, addresses and data directory.

address_change.py      detects that the machine's IP address has changed, for example after a new DHCP lease
overlay_network.py     runs this node's end of the overlay network, which connects the containers of all nodes
data_dir.py            prepares the daemon's data directory, and clears it after the node has left the cluster
engine_selection.py    selects the container engine at the node's first start, and reuses it on later starts
facts.py               gathers this node's facts (engine, capacity and addresses), which the daemon reports at each
                       start
facts_reporter.py      keeps this node's facts (engine, capacity and addresses) up to date in the cluster state
lockfile.py            a file lock that allows only one daemon per data directory
leftover_processes.py  stops HAProxy and keepalived processes that an earlier node left on this machine
stored_engine.py       stores in the data directory which container engine runs this node's tasks
"""
