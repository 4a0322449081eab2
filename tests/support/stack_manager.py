"""A user's program: changes a stack all the time and follows its events, until its standard input ends.

Tests copy it out of the checkout. Its arguments are the URLs of nodes, and it reports in lines of JSON. It has no retry
logic of its own, and any error ends it.
"""

import json
import os
import select
import sys
import threading
import time
from contextlib import closing
from typing import Any

import hivemind
from hivemind.client import Basic, SyncClient

STACK = f"managed{os.getpid()}"
SERVICE = {"image": "busybox:local", "command": ["sleep", "3600"], "stop_grace_period": "200ms"}


def report(kind: str, **fields: Any) -> None:
    os.write(1, json.dumps({"kind": kind, "at_s": time.time(), **fields}).encode() + b"\n")


def connect() -> SyncClient:
    return SyncClient(*sys.argv[1:], credentials=Basic("admin", os.environ["HIVEMIND_PASSWORD"]))


def follow(since: str) -> None:
    """Report events up to the last one that the program causes. With a client of its own, it must fail over itself."""
    with connect() as client, closing(client.events(since=since)) as events:
        for event in events:
            report("event", id=event.id, server=client.server)
            if event.type == "secret_deleted":
                report("end")
                return


def main() -> None:
    with connect() as client:
        since = client.get("/events", limit=1)["events"][0]["id"]
        report("start", since=since, package=hivemind.__file__)
        follower = threading.Thread(target=follow, args=(since,), daemon=True)
        follower.start()
        client.create_secret(STACK, "1")
        step = 1
        while not select.select([sys.stdin], [], [], 0.1)[0]:
            step += 1
            services = {"web": SERVICE, f"step{step}": {**SERVICE, "deploy": {"replicas": 0}}}
            # Applied twice, the deploy would report no change, and the secret would skip a version.
            changes = {each.name: each.change for each in client.deploy_stack(STACK, {"services": services}).objects}
            assert changes[f"step{step}"] == "create", changes
            client.update_secret(STACK, value=str(step))
            assert client.get(f"/security/secrets/{STACK}", consistent=True)["version"] == step
            report("step", server=client.server)
        client.delete_stack(STACK)
        client.delete_secret(STACK)
        follower.join()


if __name__ == "__main__":
    main()
