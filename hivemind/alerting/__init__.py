"""Sends the cluster's alerts to their receivers. The leader does this, unless the quorum is lost.

The replicated state records which alerts each receiver has received. A new leader sends the missing ones, and repeats
at most the message that its predecessor was sending.

pending_notifications.py  computes which alerts a receiver has not been sent yet
notifier.py               sends those alerts from the leader, and records them as sent
quorum_notifier.py        sends the alert about a lost quorum from a surviving node
senders.py                sends a message to a webhook, Slack, an SMTP server (mail.py) or Alertmanager
oauth2.py                 gets the OAuth 2 access token for an SMTP server
message_formats.py        formats the message for each kind of receiver
"""
