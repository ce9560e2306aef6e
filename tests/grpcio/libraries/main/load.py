"""Locust, under gevent, in a process of its own."""

import json
import subprocess
import sys
import threading

USERS = """
import gevent
import grpc
import grpc.experimental.gevent
from locust import User, task

grpc.experimental.gevent.init_gevent()


class Caller(User):
    finished = 0

    @task
    def call(self):
        with grpc.insecure_channel(self.host) as channel:
            for _ in range(5):
                with self.environment.events.request.measure("grpc", "Meet"):
                    channel.unary_unary("/test.Any/Meet")(b"", timeout=100)
        Caller.finished += 1
        if Caller.finished == 5:
            gevent.spawn(self.environment.runner.quit)
        gevent.sleep(1000)
"""


def test_the_calls_of_users_overlap(mock, tmp_path):
    everybody = threading.Barrier(5)

    def meet(data, context):
        everybody.wait(100)
        return b""

    (tmp_path / "locustfile.py").write_text(USERS)
    options = ["--headless", "--users=5", "--spawn-rate=5", "--json", "--host", mock(unary={"Meet": meet})]
    ended = subprocess.run(
        [sys.executable, "-m", "locust", *options], cwd=tmp_path, stdout=subprocess.PIPE, check=True, timeout=200
    )
    (statistics,) = json.loads(ended.stdout)
    assert (statistics["num_requests"], statistics["num_failures"]) == (25, 0)
