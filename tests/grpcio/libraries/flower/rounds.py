"""Flower's own server and client train for two rounds, with 8 MB of weights."""

import socket
from concurrent.futures import ThreadPoolExecutor

import flwr.client
import flwr.server
import grpc
import numpy as np


class Learner(flwr.client.NumPyClient):
    def get_parameters(self, config):
        return [np.zeros(1_000_000)]

    def fit(self, parameters, config):
        return [parameters[0] + 1], 1, {}

    def evaluate(self, parameters, config):
        return float(parameters[0].mean()), 1, {}


def test_flower():
    with socket.create_server(("127.0.0.1", 0)) as free:
        target = f"127.0.0.1:{free.getsockname()[1]}"

    def learn():
        with grpc.insecure_channel(target) as channel:
            grpc.channel_ready_future(channel).result(200)
        flwr.client.start_client(server_address=target, client=Learner().to_client(), insecure=True)

    strategy = flwr.server.strategy.FedAvg(min_fit_clients=1, min_evaluate_clients=1, min_available_clients=1)
    with ThreadPoolExecutor() as pool:
        client = pool.submit(learn)
        history = flwr.server.start_server(server_address=target, config=flwr.server.ServerConfig(2), strategy=strategy)
        client.result()
    assert history.losses_distributed == [(1, 1.0), (2, 2.0)]
