"""gRPC's service config is read as it is."""

from __future__ import annotations

import json
from contextlib import suppress
from math import inf, nan
from typing import Any

import pytest

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import ConfigurationError, Status
from orbit_lite.rpc.client.balance.rules import Balancing, Criterion, Hedging, MethodRules, Outliers, Weighting
from orbit_lite.rpc.client.balance.service_config import read_service_config
from orbit_lite.rpc.client.retry import Retry

WHOLE = """{
  "loadBalancingConfig": [{"grpclb": {}}, {"outlier_detection_experimental": {
    "interval": "2s", "failurePercentageEjection": {"threshold": 50},
    "childPolicy": [{"weighted_round_robin": {"enableOobLoadReport": true, "weightUpdatePeriod": "0.001s"}}]}}],
  "methodConfig": [
    {"name": [{}], "timeout": "1.5s", "wait_for_ready": true, "maxRequestMessageBytes": "10"},
    {"name": [{"service": "a.B"}], "retryPolicy": {"maxAttempts": 9, "initialBackoff": "0.1s", "maxBackoff": "1s",
      "backoffMultiplier": 2, "retryableStatusCodes": ["unavailable", 10]}},
    {"name": [{"service": "a.B", "method": "Get"}], "hedgingPolicy": {"maxAttempts": 2, "hedgingDelay": "0.5s"}}],
  "retryThrottling": {"maxTokens": 10, "tokenRatio": 0.1},
  "healthCheckConfig": {"serviceName": ""},
  "somethingNew": 1
}"""


def test_names_and_durations_may_be_spelled_as_grpc_go_allows() -> None:
    policy = {"MaxAttempts": 4, "InitialBackoff": ".01s", "MaxBackoff": "1.s", "BackoffMultiplier": 1.0}
    rules = {"Name": [{"Service": "a.B"}], "Timeout": "2s", "retryPolicy": {**policy, "RetryableStatusCodes": [14]}}
    retry = Retry(4, Backoff(0.01, 1.0, 1.0), frozenset({Status.UNAVAILABLE}))
    assert read_service_config({"MethodConfig": [rules]}).of_method("/a.B/Get") == MethodRules(2.0, retry=retry)


def test_every_part_is_read_and_the_most_specific_name_applies() -> None:
    config = read_service_config(WHOLE)
    outliers = Outliers(2.0, success_rate=None, failure_percentage=Criterion(50, 50), counts_all_errors=True)
    weighting = Weighting(update_period=0.1, stream_period=10.0)
    assert config.balancing == Balancing("weighted", weighting=weighting, outliers=outliers)
    assert config.of_method("/c.D/Get") == MethodRules(1.5, True, 10)
    retry = Retry(5, Backoff(0.1, 1.0, 2), frozenset({Status.UNAVAILABLE, Status.ABORTED}))
    assert config.of_method("/a.B/Put") == MethodRules(retry=retry)
    assert config.of_method("/a.B/Get") == MethodRules(hedging=Hedging(2, 0.5, frozenset()))
    assert (config.throttling, config.health_service) == ((10, 0.1), "")


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ('"1.5s"', '"1500ms"', r"methodConfig\[0\].timeout='1500ms': must be a duration in seconds"),
        ('"maxAttempts": 9,', "", r"methodConfig\[1\].retryPolicy.maxAttempts is missing"),
        ('"unavailable"', '"gone"', "retryableStatusCodes"),
        (', "method": "Get"', "", "only once"),
        ("weighted_round_robin", "ring_hash", "childPolicy.*least_request"),
        ('"threshold": 50', '"threshold": 101', "from 0 to 100"),
        ("true", "True", "must be JSON"),
    ],
)
def test_a_mistake_names_its_field(right: str, wrong: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        read_service_config(WHOLE.replace(right, wrong))


def test_any_value_anywhere_is_read_or_refused() -> None:
    places: list[Any] = [config := json.loads(WHOLE)]
    values: list[object] = [None, True, [{}], {"a": None}, nan, inf, -1, 10**400, "", "9" * 400 + "s"]
    for place in places:
        for key, right in list(place.items() if isinstance(place, dict) else enumerate(place)):
            for place[key] in values:
                with suppress(ConfigurationError):
                    read_service_config(config)
            place[key] = right
            if isinstance(right, dict | list):
                places.append(right)
