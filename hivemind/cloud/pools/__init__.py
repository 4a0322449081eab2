"""Node pools, which autoscale cloud machines to fit the cluster's containers.

plan.py      decides each pool's next action and explains its limits; failure_backoff.py: backoff after failed machines
scale_up.py  scale-up: counts the machines that unplaced tasks need; node_estimates.py: predicts the capacity of new
             nodes
scale_down.py  scale-down: finds the machines that the cluster does not need
controller.py  the leader's controller, which executes the plan

Only controller.py does I/O. Scale-up and scale-down both simulate the scheduler's placement, so neither undoes the
other: a
machine is removed only if all its tasks fit elsewhere.
"""
