"""Node pools, which autoscale cloud machines to fit the containers.

plan.py      what each pool does, and why it does not do more; trials.py: what failed machines mean for the next ones
growth.py    how many machines waiting tasks need; sizes.py: the nodes that new machines become
spare.py     which machines the cluster can do without
keeper.py    the leader's part, which executes the plan

All but keeper.py are pure. Scale-up and scale-down both place tasks as the scheduler does, so neither undoes the other:
a machine is spare only if its tasks fit elsewhere, which leaves no task unplaced.
"""
