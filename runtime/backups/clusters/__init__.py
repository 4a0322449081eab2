"""The clusters that write to a backup repository. Each disaster recovery adds one, called an incarnation.

saved_states.py    the format and retention of saved cluster states
state_order.py     recovers the order of saved states if a clock was wrong
incarnations.py    decides which clusters are current, and detects two running copies of a cluster
cluster_choice.py  which cluster's recovery points a command refers to
"""
