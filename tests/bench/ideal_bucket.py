"""Compares the responses of a cluster with those of one ideal token bucket per key."""

import collections
import dataclasses
import math
import re

from open_loop import Exchange

PERIODS_S = {"s": 1, "min": 60, "h": 3600}
# The ε of the bound in docs/internals/quota-algorithm.md.
CLOCK_RATE_ERROR = 0.001


class Limit:
    """A limit such as `100/min`, with its default burst."""

    def __init__(self, text: str) -> None:
        parts = re.fullmatch(r"([1-9]\d*)/(s|min|h)", text)
        if not parts:
            raise ValueError(f"{text} is not a limit such as 10/s, 100/min or 5000/h")

        self.text = text
        self.burst = int(parts[1])
        self.period_s = PERIODS_S[parts[2]]
        self.per_s = self.burst / self.period_s

    def __str__(self) -> str:
        return self.text


class Bucket:
    def __init__(self, limit: Limit) -> None:
        self.limit = limit
        self.level = float(limit.burst)
        self.refilled_s = -math.inf

    def refill(self, now_s: float) -> None:
        self.level = min(self.limit.burst, self.level + (now_s - self.refilled_s) * self.limit.per_s)
        self.refilled_s = now_s


@dataclasses.dataclass(frozen=True)
class Comparison:
    # Whether a bucket that receives the same requests admits this one.
    ideal_admits: bool
    # The reported remaining count, less the whole tokens in a bucket that is charged with the cluster's admissions.
    remaining_error: int | None
    # Whether the cluster admitted it with a token that was refilled after it was sent. Redis would have rejected it.
    waited_for_refill: bool


def compare(limit: Limit, exchanges: list[Exchange]) -> list[Comparison]:
    """One result per exchange. The exchanges are all that their keys have sent, in order. The buckets decide when a request is sent."""
    buckets: dict[str, tuple[Bucket, Bucket]] = collections.defaultdict(lambda: (Bucket(limit), Bucket(limit)))
    comparisons = []
    for exchange in exchanges:
        deciding, following = buckets[exchange.request.key]
        deciding.refill(exchange.sent_s)
        ideal_admits = deciding.level >= 1
        if ideal_admits:
            deciding.level -= 1

        following.refill(exchange.sent_s)
        waited_for_refill = exchange.is_admitted and following.level < 1 and not ideal_admits
        if exchange.is_admitted:
            following.level -= 1
        error = None if exchange.remaining is None else exchange.remaining - max(0, math.floor(following.level))
        comparisons.append(Comparison(ideal_admits, error, waited_for_refill))
    return comparisons


@dataclasses.dataclass(frozen=True)
class Interval:
    # Admissions above the bound. Zero or less if the bound holds.
    excess: float
    start_s: float
    end_s: float
    key: str


def fullest_interval(limit: Limit, exchanges: list[Exchange]) -> Interval:
    """The interval in which a key came closest to the bound, or exceeded it most.

    A request counts only if both it and its response lie within the interval, so latency cannot cause a false excess.
    """
    by_key = collections.defaultdict(list)
    for exchange in sorted(exchanges, key=lambda exchange: exchange.received_s):
        if exchange.is_admitted:
            by_key[exchange.request.key].append(exchange)

    per_s = limit.per_s * (1 + CLOCK_RATE_ERROR)
    fullest = Interval(-limit.burst, 0, 0, "")
    for key, admitted in by_key.items():
        for first in admitted:
            ends_s = (exchange.received_s for exchange in admitted if exchange.sent_s >= first.sent_s)
            for count, end_s in enumerate(ends_s, start=1):
                excess = count - limit.burst - per_s * (end_s - first.sent_s)
                if excess > fullest.excess:
                    fullest = Interval(excess, first.sent_s, end_s, key)
    return fullest
