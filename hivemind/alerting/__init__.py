"""Sends the cluster's alerts to their receivers. The leader does this, unless the quorum is lost.

The replicated state records which alerts each receiver has received. A new leader sends the missing ones, and repeats
at most the message that its predecessor was sending.

notice.py     the notifications that a receiver is missing
notifier.py   sends and records them
quorum_notifier.py  sends the loss of the quorum from a survivor
senders.py    sends a message to a webhook, Slack, an SMTP server (mail.py) or Alertmanager
oauth2.py     gets the access token for an SMTP server
messages.py   the contents of messages
"""
