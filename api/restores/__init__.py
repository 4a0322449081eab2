"""The objects of stacks on their way into recovery points and back. See `consensus.model.restore`.

objects.py     collects the objects of a namespace; contents.py: adds its secrets
"""
