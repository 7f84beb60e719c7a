"""Stripe's meter events.

Stripe rejects a repeated identifier for only 24 hours. An older event is found in the meter's summary around the end of the period.
API v2 is used for sending, because v1 accepts an invalid event and reports the error later.
"""

from datetime import UTC, datetime
from decimal import Decimal
from functools import cached_property

import stripe
from usage_event import MINUTE_S, TIMEOUT_S, ExportError, UsageEvent

stripe.enable_telemetry = False


class StripeMeters:
    errors: tuple[type[Exception], ...] = (stripe.StripeError,)

    def __init__(self, url: str, api_key: str) -> None:
        http = stripe.RequestsClient(timeout=TIMEOUT_S)
        self.client = stripe.StripeClient(api_key, base_addresses={"api": url}, http_client=http, max_network_retries=2)

    @cached_property
    def meters(self) -> dict[str, stripe.billing.Meter]:
        meters = self.client.v1.billing.meters.list({"status": "active"})
        return {meter.event_name: meter for meter in meters.auto_paging_iter()}

    def meter(self, event: UsageEvent) -> stripe.billing.Meter:
        meter = self.meters.get(event.meter)
        if not meter or meter.default_aggregation.formula != "sum" or meter.event_time_window:
            raise ExportError(f"Create the meter {event.meter} in Stripe, as a sum of raw events.")
        return meter

    def recorded(self, event: UsageEvent) -> Decimal:
        start = event.timestamp(next_invoice=False)
        end = event.timestamp(next_invoice=True) + MINUTE_S
        summaries = self.client.v1.billing.meters.event_summaries.list(
            self.meter(event).id, {"customer": event.customer, "start_time": start, "end_time": end}
        )
        return sum((Decimal(str(summary.aggregated_value)) for summary in summaries.data), Decimal(0))

    def subscription(self, event: UsageEvent, timestamp: int) -> str:
        for it in self.client.v1.subscriptions.list({"customer": event.customer, "status": "all"}).auto_paging_iter():
            meters = [item.price.recurring.meter for item in it["items"].data if item.price.recurring]
            if self.meter(event).id in meters and it.start_date <= timestamp and (not it.ended_at or timestamp < it.ended_at):
                return it.id
        raise ExportError(f"{event.customer} has no subscription with a price for {event.meter} at the end of the period.")

    def is_invoiced(self, event: UsageEvent, timestamp: int) -> bool:
        later = self.client.v1.invoices.list({"subscription": self.subscription(event, timestamp), "created": {"gt": timestamp}})
        return any(it.billing_reason == "subscription_cycle" and it.status != "draft" for it in later.auto_paging_iter())

    def send(self, event: UsageEvent, timestamp: int) -> bool:
        meter = self.meter(event)
        payload = {meter.customer_mapping.event_payload_key: event.customer, meter.value_settings.event_payload_key: f"{event.amount:f}"}
        time = datetime.fromtimestamp(timestamp, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        try:
            self.client.v2.billing.meter_events.create(
                {"identifier": event.id, "event_name": event.meter, "timestamp": time, "payload": payload}
            )
        except stripe.StripeError as error:
            if error.code == "duplicate_meter_event":
                return False
            raise
        return True
