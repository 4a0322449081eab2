"""The leader's drivers of stack operations. They execute what `orchestrator` decides, through the API's admission.

deploys.py   executes the steps of stack deploys
restores.py  executes the steps of restores
"""
