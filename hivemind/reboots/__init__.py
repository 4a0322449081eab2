"""Rolling reboots, one machine at a time: drain, reboot, wait, activate.

A rolling reboot's progress is in the replicated state and the leader drives it, so it survives the reboot of any node.
A reboot request names the machine's current boot ID, which makes it idempotent.

machine_rebooter.py  runs on every node: reports the boot ID, and executes the reboot command
downtime.py          predicts the downtime that rebooting a node would cause
stages.py            the state machine of a run: what each stage waits for, and what follows it
node_inspection.py   queries the nodes about their machines and floating addresses
controller.py        the leader's controller, which drives the run and validates requests up front
"""
