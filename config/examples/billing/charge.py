"""What the export needs from a billing system."""

from dataclasses import dataclass
from datetime import datetime
from decimal import ROUND_HALF_UP, Decimal
from typing import Protocol

TIMEOUT_S = 10


class ExportError(Exception):
    """A row was not exported. Repeating the export is safe."""


@dataclass(frozen=True)
class Charge:
    """The overage of one usage row. Every run derives the same charge from the row."""

    row_id: str
    customer: str
    quantity: Decimal
    unit: str
    # In the currency's smallest unit, of which it may be a fraction.
    unit_cents: Decimal
    currency: str
    first_second: datetime
    last_second: datetime

    @property
    def cents(self) -> int:
        return int((self.quantity * self.unit_cents).to_integral_value(ROUND_HALF_UP))

    @property
    def description(self) -> str:
        return f"{self.quantity:f} {self.unit} of overage"

    def check_invoiced(self, quantities: list[Decimal]) -> None:
        """Raises ExportError unless the billing system has the row exactly once, with this quantity."""
        if len(quantities) != 1:
            raise ExportError(f"The billing system has the row {len(quantities)} times. Correct the invoices by hand.")
        if quantities != [self.quantity]:
            raise ExportError(f"The invoice has {quantities[0]:f} instead of {self.quantity:f}. Correct it by hand.")


class BillingSystem(Protocol):
    # The exceptions of its SDK.
    errors: tuple[type[Exception], ...]

    def invoice_once(self, charge: Charge) -> bool:
        """Returns False if an earlier run has invoiced the charge."""
