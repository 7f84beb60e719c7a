"""Lago's events.

Lago bills an event once if its transaction ID and timestamp are repeated. It accepts an event for an unknown metric or subscription
and never bills it, so both are checked first.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import httpx
from lago_python_client.client import Client
from lago_python_client.exceptions import LagoApiError
from lago_python_client.models.event import Event
from usage_event import TIMEOUT_S, ExportError, UsageEvent


@contextmanager
def ignore_not_found() -> Iterator[None]:
    try:
        yield
    except LagoApiError as error:
        if error.status_code != 404:
            raise


def seconds(time: str) -> float:
    return datetime.fromisoformat(time).timestamp()


class LagoEvents:
    errors: tuple[type[Exception], ...] = (LagoApiError, httpx.HTTPError)

    def __init__(self, url: str, api_key: str) -> None:
        # The SDK's own annotations reject every call of `find`.
        self.client: Any = Client(api_key=api_key, api_url=url)

    def field_name(self, event: UsageEvent) -> str:
        with ignore_not_found():
            metric = self.client.billable_metrics.find(event.meter)
            if metric.aggregation_type == "sum_agg" and not metric.recurring:
                return str(metric.field_name)
        raise ExportError(f"Create the billable metric {event.meter} in Lago, as a sum that is not recurring.")

    def recorded(self, event: UsageEvent) -> Decimal:
        with ignore_not_found():
            [amount] = self.client.events.find(event.id).properties.values()
            return Decimal(amount)
        return Decimal(0)

    def subscriber(self, event: UsageEvent, timestamp: int) -> str:
        # A change of plan terminates the subscription, and starts another with the same external ID.
        for status in ("active", "terminated"):
            with ignore_not_found():
                it = self.client.subscriptions.find(event.customer, {"status": status})
                if seconds(it.started_at) <= timestamp and (not it.terminated_at or timestamp < seconds(it.terminated_at)):
                    return str(it.external_customer_id)
        raise ExportError(f"Lago has no subscription {event.customer} at the end of the period.")

    def is_invoiced(self, event: UsageEvent, timestamp: int) -> bool:
        query = {
            "external_customer_id": self.subscriber(event, timestamp),
            "invoice_type": "subscription",
            "status": "finalized",
            # A day earlier, because the date is in the customer's time zone.
            "issuing_date_from": str(datetime.fromtimestamp(timestamp, UTC).date() - timedelta(days=1)),
        }
        page = 1
        while page:
            found = self.client.invoices.find_all({**query, "page": page})
            for invoice in found["invoices"]:
                for it in self.client.invoices.find(invoice.lago_id).billing_periods.__root__:
                    is_covered = seconds(it.charges_from_datetime) <= timestamp <= seconds(it.charges_to_datetime)
                    if is_covered and it.external_subscription_id == event.customer:
                        return True
            page = found["meta"].get("next_page")
        return False

    def send(self, event: UsageEvent, timestamp: int) -> bool:
        body = Event(
            transaction_id=event.id,
            external_subscription_id=event.customer,
            code=event.meter,
            timestamp=timestamp,
            precise_total_amount_cents=None,
            properties={self.field_name(event): f"{event.amount:f}"},
        )
        try:
            self.client.events.create(body, timeout=httpx.Timeout(TIMEOUT_S))
        except LagoApiError as error:
            if error.status_code == 422 and error.response.get("error_details") == {"transaction_id": ["value_already_exist"]}:
                return False
            raise
        return True
