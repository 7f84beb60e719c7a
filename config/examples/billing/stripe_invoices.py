"""One Stripe invoice item per row, on an invoice of its own.

A pending item would wait for the subscription's next invoice, which never comes after a cancellation. Stripe remembers an idempotency
key for only 24 hours, so an older item is found by the row's ID in its metadata.
"""

import stripe
from charge import TIMEOUT_S, Charge
from stripe.params import InvoiceCreateParams

stripe.enable_telemetry = False

METADATA_KEY = "quorumgate_usage_id"
# The statuses of a subscription that has started, and which one to prefer.
# `incomplete` and `incomplete_expired` are checkouts that were never paid.
SUBSCRIPTION_RANKS = {"active": 0, "past_due": 0, "unpaid": 0, "trialing": 1, "paused": 2, "canceled": 2}


class StripeInvoices:
    errors: tuple[type[Exception], ...] = (stripe.StripeError,)

    def __init__(self, url: str, api_key: str) -> None:
        http = stripe.RequestsClient(timeout=TIMEOUT_S)
        self.api = stripe.StripeClient(api_key, base_addresses={"api": url}, http_client=http, max_network_retries=2).v1

    def invoice_once(self, charge: Charge) -> bool:
        earlier = self.find_items(charge)
        items = earlier or [self.create_item(charge)]
        charge.check_invoiced([item.quantity_decimal for item in items])

        # Stripe finalizes and collects the draft only after this step, which an earlier run may not have reached.
        invoice = self.api.invoices.retrieve(str(items[0].invoice))
        if invoice.status == "draft" and not invoice.auto_advance:
            self.api.invoices.update(invoice.id, {"auto_advance": True})
        return not earlier

    def find_items(self, charge: Charge) -> list[stripe.InvoiceItem]:
        items = self.api.invoice_items.list({"customer": charge.customer, "limit": 100}).auto_paging_iter()
        return [item for item in items if item.metadata and item.metadata.to_dict().get(METADATA_KEY) == charge.row_id]

    def create_item(self, charge: Charge) -> stripe.InvoiceItem:
        return self.api.invoice_items.create(
            {
                "customer": charge.customer,
                "invoice": self.create_draft(charge).id,
                "currency": charge.currency.lower(),
                "quantity_decimal": charge.quantity,
                "unit_amount_decimal": charge.unit_cents,
                "description": charge.description,
                "period": {"start": int(charge.first_second.timestamp()), "end": int(charge.last_second.timestamp())},
                "metadata": {METADATA_KEY: charge.row_id},
            },
            {"idempotency_key": f"{charge.row_id}-item"},
        )

    def create_draft(self, charge: Charge) -> stripe.Invoice:
        draft: InvoiceCreateParams = {
            "customer": charge.customer,
            "currency": charge.currency.lower(),
            "auto_advance": False,
            "pending_invoice_items_behavior": "exclude",
        }

        # How the customer pays and is taxed is often stored only in the subscription, which may have been cancelled.
        if subscription := self.find_subscription(charge):
            draft["automatic_tax"] = {"enabled": subscription.automatic_tax.enabled}
            if subscription.default_tax_rates:
                draft["default_tax_rates"] = [rate.id for rate in subscription.default_tax_rates]
            if subscription.collection_method == "send_invoice":
                draft["collection_method"] = "send_invoice"
                draft["days_until_due"] = subscription.days_until_due or 0
            if subscription.default_payment_method:
                draft["default_payment_method"] = str(subscription.default_payment_method)
        return self.api.invoices.create(draft, {"idempotency_key": f"{charge.row_id}-invoice"})

    def find_subscription(self, charge: Charge) -> stripe.Subscription | None:
        """The subscription that the customer pays, or else its last one. Stripe lists the newest first."""
        subscriptions = self.api.subscriptions.list({"customer": charge.customer, "status": "all", "limit": 100}).auto_paging_iter()
        started = [it for it in subscriptions if it.status in SUBSCRIPTION_RANKS]
        return min(started, key=lambda it: SUBSCRIPTION_RANKS[it.status], default=None)
