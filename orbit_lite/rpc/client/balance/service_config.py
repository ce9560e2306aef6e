"""Read gRPC's service config from its JSON form (gRFCs A6, A17, A48, A50, A58).

As in gRPC, unknown fields are ignored, and the first known entry of `loadBalancingConfig` applies.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, NoReturn, TypeVar

from orbit_lite._base.backoff import Backoff
from orbit_lite._base.json_text import parse_json
from orbit_lite._base.text import trim
from orbit_lite.config import shown
from orbit_lite.errors import ConfigurationError, Status
from orbit_lite.rpc.client.balance.rules import (
    FAILURE_PERCENTAGE,
    SUCCESS_RATE,
    Balancing,
    Criterion,
    Hedging,
    MethodRules,
    Outliers,
    ServiceConfig,
    Weighting,
)
from orbit_lite.rpc.client.retry import Retry
from orbit_lite.rpc.rpc_config import POLICIES

T = TypeVar("T")

#: Larger values of maxAttempts and choiceCount are capped at these.
_MOST_ATTEMPTS, _MOST_CHOICES = 5, 10
_UINT32 = (1 << 32) - 1
_DURATION = re.compile(r"([0-9]{1,12}(\.[0-9]{0,9})?|\.[0-9]{1,9})s")
_NUMBER = re.compile(r"[0-9]{1,18}(\.[0-9]{1,18})?")


def read_service_config(config: str | Mapping[str, Any]) -> ServiceConfig:
    """Parse a service config from JSON text or from a dict. Raises ConfigurationError, which names the wrong field."""
    try:
        top = _Object(parse_json(trim(config)) if isinstance(config, str) else config, "service_config")
        balancing = _balancing(top, "loadBalancingConfig") if "loadBalancingConfig" in top else _named_policy(top)
    except (ValueError, RecursionError) as error:
        problem = "give the file's content, not its name" if str(config).rstrip().endswith(".json") else error
        raise ConfigurationError(f"service_config: must be JSON: {problem}") from error
    methods: dict[str, MethodRules] = {}
    for entry in top.children("methodConfig"):
        rules = _method_rules(entry)
        for name in entry.children("name"):
            service, method = name.get("service", ""), name.get("method", "")
            if method and not service:
                name.refuse("service", "given if a method is")
            if (key := f"/{service}/{method}" if service else "") in methods:
                entry.refuse("name", "names that occur only once")
            methods[key] = rules
    throttling, health = top.child("retryThrottling"), top.child("healthCheckConfig")
    return ServiceConfig(
        balancing,
        methods,
        None
        if throttling is None
        else (throttling.whole("maxTokens", low=1, high=1000), throttling.number("tokenRatio", low=0.001)),
        health.get("serviceName", "") if health is not None and "serviceName" in health else None,
    )


def _named_policy(top: _Object) -> Balancing | None:
    name = top.get("loadBalancingPolicy", "").lower()
    if name and name not in POLICIES:
        top.refuse("loadBalancingPolicy", f"one of {', '.join(POLICIES)}")
    return Balancing(POLICIES[name]) if name else None


def _balancing(parent: _Object, field: str) -> Balancing:
    for entry in parent.children(field):
        if len(entry.fields) != 1 or (options := entry.child(name := str(next(iter(entry.fields))))) is None:
            parent.refuse(field, "a list of objects with one policy each")
        name = name.removesuffix("_experimental")
        if name == "outlier_detection":
            return _balancing(options, "childPolicy")._replace(outliers=_outliers(options))
        if name in POLICIES:
            choices = min(_MOST_CHOICES, options.whole("choiceCount", 2, low=2))
            return Balancing(POLICIES[name], options.get("shuffleAddressList", False), choices, _weighting(options))
    return parent.refuse(field, f"a list with one of {', '.join(POLICIES)}, outlier_detection")


def _weighting(options: _Object) -> Weighting:
    usual = Weighting()
    return Weighting(
        options.duration("blackoutPeriod", usual.blackout),
        options.duration("weightExpirationPeriod", usual.expiration),
        max(0.1, options.duration("weightUpdatePeriod", usual.update_period)),
        options.number("errorUtilizationPenalty", usual.error_penalty),
        options.duration("oobReportingPeriod", 10.0) if options.get("enableOobLoadReport", False) else None,
    )


def _outliers(options: _Object) -> Outliers:
    usual = Outliers()
    return Outliers(
        options.duration("interval", usual.interval),
        options.duration("baseEjectionTime", usual.base_ejection_time),
        options.duration("maxEjectionTime", usual.max_ejection_time),
        options.whole("maxEjectionPercent", usual.max_ejection_percent, high=100),
        _criterion(options.child("successRateEjection"), SUCCESS_RATE, "stdevFactor", _UINT32),
        _criterion(options.child("failurePercentageEjection"), FAILURE_PERCENTAGE, "threshold", 100),
        counts_all_errors=True,
    )


def _criterion(options: _Object | None, usual: Criterion, threshold: str, highest: int) -> Criterion | None:
    if options is None:
        return None
    return Criterion(
        options.whole(threshold, usual.threshold, high=highest),
        options.whole("requestVolume", usual.request_volume),
        options.whole("minimumHosts", usual.minimum_hosts),
        options.whole("enforcementPercentage", usual.enforcement, high=100),
    )


def _method_rules(entry: _Object) -> MethodRules:
    retry, hedging = entry.child("retryPolicy"), entry.child("hedgingPolicy")
    if retry is not None and hedging is not None:
        entry.refuse("hedgingPolicy", "absent if there is a retryPolicy")
    return MethodRules(
        entry.duration("timeout", 0.0) or None,
        entry.get("waitForReady", False),
        entry.whole("maxRequestMessageBytes") if "maxRequestMessageBytes" in entry else None,
        entry.whole("maxResponseMessageBytes") if "maxResponseMessageBytes" in entry else None,
        None if retry is None else _retry(retry),
        None if hedging is None else _hedging(hedging),
    )


def _retry(policy: _Object) -> Retry:
    for field in ("initialBackoff", "maxBackoff"):
        if not policy.duration(field, 0.0):
            policy.refuse(field, 'a duration above 0, such as "0.1s"')
    if not (codes := policy.statuses("retryableStatusCodes")):
        policy.refuse("retryableStatusCodes", "a list of at least one gRPC status")
    first, longest = policy.duration("initialBackoff", 0.0), policy.duration("maxBackoff", 0.0)
    return Retry(_attempts(policy), Backoff(first, longest, policy.number("backoffMultiplier", low=0.001)), codes)


def _hedging(policy: _Object) -> Hedging:
    return Hedging(_attempts(policy), policy.duration("hedgingDelay", 0.0), policy.statuses("nonFatalStatusCodes"))


def _attempts(policy: _Object) -> int:
    return min(_MOST_ATTEMPTS, policy.whole("maxAttempts", low=2))


def _plain(name: object) -> str:
    return str(name).replace("_", "").lower()


class _Object:
    """Reads typed fields from a JSON object of the config. Field names ignore case and `_`, and null means absent.

    Args:
        place: the object's path in the config, for error messages.
    """

    def __init__(self, value: object, place: str) -> None:
        if not isinstance(value, Mapping):
            raise ConfigurationError(f"{place}={shown(value)}: must be a JSON object")
        self.fields: Mapping[str, object] = value
        self._values = {_plain(name): one for name, one in value.items()}
        self._place = place

    def _find(self, field: str, default: object = None) -> object:
        value = self._values.get(_plain(field))
        return default if value is None else value

    def __contains__(self, field: str) -> bool:
        return self._find(field) is not None

    def refuse(self, field: str, expected: str) -> NoReturn:
        found = f"={shown(self._find(field))}" if field in self else " is missing"
        raise ConfigurationError(f"{self._place}.{field}{found}: must be {expected}")

    def get(self, field: str, default: T) -> T:
        value = self._find(field, default)
        if not isinstance(value, type(default)):
            self.refuse(field, {"bool": "true or false", "str": "text", "list": "a list"}[type(default).__name__])
        return value

    def child(self, field: str) -> _Object | None:
        return _Object(self._find(field), f"{self._place}.{field}") if field in self else None

    def children(self, field: str) -> Iterator[_Object]:
        for index, value in enumerate(self.get(field, list[object]())):
            yield _Object(value, f"{self._place}.{field}[{index}]")

    def number(self, field: str, default: float | None = None, *, low: float = 0, high: float = _UINT32) -> float:
        value = self._find(field, default)
        if isinstance(value, str) and _NUMBER.fullmatch(value):  # protobuf's JSON allows numbers in quotes
            value = float(value)
        if isinstance(value, bool) or not isinstance(value, int | float) or not low <= value <= high:
            self.refuse(field, f"a number from {low} to {high}")
        return value

    def whole(self, field: str, default: int | None = None, *, low: int = 0, high: int = _UINT32) -> int:
        if (value := self.number(field, default, low=low, high=high)) % 1:
            self.refuse(field, "a whole number")
        return int(value)

    def duration(self, field: str, default: float) -> float:
        if (value := self._find(field)) is None:
            return default
        if not isinstance(value, str) or not _DURATION.fullmatch(value):
            self.refuse(field, 'a duration in seconds, such as "0.25s"')
        return float(value[:-1])

    def statuses(self, field: str) -> frozenset[Status]:
        known = {key: status for status in Status for key in (status.name, str(status.value))}
        words = {str(word).upper() for word in self.get(field, list[object]())}
        if not words <= known.keys():
            self.refuse(field, 'a list of gRPC statuses, such as "UNAVAILABLE"')
        return frozenset(known[word] for word in words)
