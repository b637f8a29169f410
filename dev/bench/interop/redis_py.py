"""A benchmark worker that uses redis-py's lock with its default settings.

It takes the server's URL as its argument, and handles one `Run` order as src/worker.rs does.
"""

import json
import sys
import time

import redis

now = time.monotonic_ns  # CLOCK_MONOTONIC, like the other workers

client = redis.Redis.from_url(sys.argv[1])
client.ping()
print("[]", flush=True)
load = json.loads(sys.stdin.readline())["Run"]

turns = []
while not turns or turns[-1]["done"] < load["until"]:
    asked = now()
    with client.lock("key-0", timeout=30):
        entered = now()
        time.sleep(load["hold_ms"] / 1000)
        left = now()
    task = load["first_task"]
    turns.append(dict(key=0, task=task, asked=asked, entered=entered, left=left, done=now()))
print(json.dumps(turns), flush=True)
