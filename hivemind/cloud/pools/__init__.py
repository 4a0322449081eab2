"""Node pools, which autoscale cloud machines to fit the cluster's containers.

plan.py      decides each pool's next action and explains its limits; trials.py: backoff after failed machines
growth.py    scale-up: counts the machines that unplaced tasks need; sizes.py: predicts the capacity of new nodes
spare.py     scale-down: finds the machines that the cluster does not need
keeper.py    the leader's controller, which executes the plan

Only keeper.py does I/O. Scale-up and scale-down both simulate the scheduler's placement, so neither undoes the other: a
machine is removed only if all its tasks fit elsewhere.
"""
