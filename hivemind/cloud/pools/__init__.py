"""Node pools, which autoscale cloud machines to fit the cluster's containers.

plan.py             decides which machines each pool creates or deletes, and explains why it cannot grow
failure_backoff.py  delays new machines after failed ones
scale_up.py         counts the machines that unplaced tasks need
node_estimates.py   predicts the capacity of new nodes
scale_down.py       finds the machines that the cluster does not need
controller.py       the leader's controller, which executes the plan

Only controller.py does I/O. Scale-up and scale-down both simulate the scheduler's placement, so neither undoes the
other: a machine is removed only if all its tasks fit elsewhere.
"""
