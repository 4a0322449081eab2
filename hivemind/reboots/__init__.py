"""Rolling reboots, one machine at a time: drain, reboot, wait, activate.

The run is replicated and the leader drives it, so it survives the reboot of any node. A reboot request names the boot
ID to end, so it is idempotent.

machine.py  this node's machine: its boot, and the command that reboots it
gaps.py     what the reboot of a node would interrupt
stages.py   what each stage of a run waits for, and what follows it
survey.py   asks the nodes about their machines and floating addresses
keeper.py   drives the run on the leader, and validates requests up front
"""
