"""What the export needs from a billing system."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Protocol

MINUTE_S = 60
TIMEOUT_S = 10


class ExportError(Exception):
    """A row was not exported. Repeating the export is safe."""


@dataclass(frozen=True)
class UsageEvent:
    """One amount of a usage row. Every run derives the same event from the row. Times are in Unix seconds."""

    id: str
    customer: str
    meter: str
    amount: Decimal
    period_end: int

    def timestamp(self, next_invoice: bool) -> int:
        """Selects the invoice. A minute's distance allows for the seconds of a Stripe anchor, which the gateway drops."""
        return self.period_end + (MINUTE_S if next_invoice else -MINUTE_S)


class BillingSystem(Protocol):
    # The exceptions of its SDK.
    errors: tuple[type[Exception], ...]

    def recorded(self, event: UsageEvent) -> Decimal:
        """The amount that an earlier run sent, with either timestamp. It may be 0 for a recent event."""

    def is_invoiced(self, event: UsageEvent, timestamp: int) -> bool:
        """Whether the invoice for this time is finalized. Raises ExportError if no subscription covers the time."""

    def send(self, event: UsageEvent, timestamp: int) -> bool:
        """Returns False if the event was rejected as a duplicate."""
