"""Keeps setting $KEY through the Sentinel ports of $HOSTS, with redis-py."""

import contextlib
import os
import time

import redis  # type: ignore

options = {"password": os.environ["PASSWORD"], "socket_timeout": 5}
sentinel = redis.Sentinel([(host, 26379) for host in os.environ["HOSTS"].split()], sentinel_kwargs=options, **options)
master = sentinel.master_for("mymaster")
while True:
    with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
        master.set(os.environ["KEY"], 1)
    time.sleep(0.1)
