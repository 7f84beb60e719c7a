"""One Lago one-off invoice per row.

Lago has no idempotency key for invoices, so an earlier invoice is found by the row's ID in the description of its fee. A file lock
keeps the runs of one installation apart. A duplicate from another machine can only be reported.
"""

import fcntl
from decimal import Decimal
from pathlib import Path
from typing import Any

import httpx
from charge import Charge
from lago_python_client.client import Client
from lago_python_client.exceptions import LagoApiError
from lago_python_client.models.invoice import OneOffInvoice

ADD_ON = "api_overage"
# Long, because a retry cannot find an invoice that Lago is still creating.
CREATE_TIMEOUT_S = 120


class LagoInvoices:
    errors: tuple[type[Exception], ...] = (LagoApiError, httpx.HTTPError)

    def __init__(self, url: str, api_key: str) -> None:
        # The SDK's own annotations reject every call of `find_all`.
        self.client: Any = Client(api_key=api_key, api_url=url)

    def invoice_once(self, charge: Charge) -> bool:
        with Path(__file__).open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            earlier = self.invoiced_quantities(charge)
            if not earlier:
                self.create_invoice(charge)

        charge.check_invoiced(earlier or self.invoiced_quantities(charge))
        return not earlier

    def invoiced_quantities(self, charge: Charge) -> list[Decimal]:
        descriptions: list[str] = []
        page = 1
        while page:
            found = self.client.fees.find_all({"external_customer_id": charge.customer, "fee_type": "add_on", "page": page})
            descriptions += [fee.description or "" for fee in found["fees"]]
            page = found["meta"].get("next_page")
        return [Decimal(text.split()[0]) for text in descriptions if text.endswith(f"(usage {charge.row_id})")]

    def create_invoice(self, charge: Charge) -> None:
        # A unit price must be a whole number of cents, so the fee is one unit at the total price.
        fee = {
            "add_on_code": ADD_ON,
            "units": 1,
            "unit_amount_cents": charge.cents,
            "description": f"{charge.description} (usage {charge.row_id})",
            "from_datetime": charge.first_second.isoformat(),
            "to_datetime": charge.last_second.isoformat(),
        }
        invoice = OneOffInvoice.parse_obj({"external_customer_id": charge.customer, "currency": charge.currency.upper(), "fees": [fee]})
        self.client.invoices.create(invoice, timeout=httpx.Timeout(CREATE_TIMEOUT_S))
