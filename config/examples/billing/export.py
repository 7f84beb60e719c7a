"""Invoices the overage in the final rows of `quorumgate usage --output json`, read from standard input, with Stripe or Lago.

It keeps no state. The billing system knows what was sent, so repeated runs bill a row once.
"""

import argparse
import json
import os
import sys
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Literal, TypedDict

from charge import BillingSystem, Charge, ExportError

# The key in `prices` for tenants without a plan.
NO_PLAN = "no plan"


class Terms(TypedDict):
    plan: str | None
    included: str | None


class Row(Terms):
    id: str
    quota: str
    key: dict[str, str]
    period: str
    period_start: str | None
    period_end: str | None
    unit: str
    earlier_terms: list[Terms]
    overage: str
    shadow: bool
    final: bool
    incomplete: bool


@dataclass(frozen=True)
class Settings:
    system: Literal["stripe", "lago"]
    url: str
    quota: str
    # Periods that start earlier were invoiced in another way.
    since: date
    currency: str
    # By plan: the cents per unit of overage.
    prices: dict[str, int | Decimal]
    # By tenant: a Stripe customer ID, or the external ID of a Lago customer.
    tenants: dict[str, str]
    # The IDs of rows that were settled by hand.
    skip: Sequence[str] = ()
    # Other quotas with `notify_final`, whose webhooks are acknowledged and not exported.
    ignore_quotas: Sequence[str] = ()

    def __post_init__(self) -> None:
        if self.system not in ("stripe", "lago"):
            raise ValueError("system must be stripe or lago")
        if type(self.since) is not date:
            raise ValueError("since must be a date such as 2026-01-01, without quotes")
        if not isinstance(self.ignore_quotas, list | tuple) or self.quota in self.ignore_quotas:
            raise ValueError("ignore_quotas must be a list of other quotas")
        if not all(type(price) in (int, Decimal) and price >= 0 for price in self.prices.values()):
            raise ValueError("each price must be a number of cents, without quotes")


def connect(settings: Settings, api_key: str) -> BillingSystem:
    """Imports only the SDK that is needed."""
    if settings.system == "stripe":
        from stripe_invoices import StripeInvoices

        return StripeInvoices(settings.url, api_key)
    from lago_invoices import LagoInvoices

    return LagoInvoices(settings.url, api_key)


def charge_of(row: Row, settings: Settings) -> Charge | None:
    """None if nothing is owed. Raises ExportError if the row must not be invoiced."""
    if row["id"] in settings.skip or row["period"] < settings.since.isoformat():
        return None
    if row["quota"] != settings.quota:
        raise ExportError(
            f"The row is of the quota {row['quota']}. If {settings.quota} was renamed, correct `quota` in the settings. "
            f"Otherwise add {row['quota']} to `ignore_quotas`."
        )
    if not row["period_start"] or not row["period_end"]:
        raise ExportError("Prepaid credit is not invoiced.")
    if not row["final"]:
        raise ExportError("The row is not final. Repeat the export later.")
    if row["incomplete"]:
        raise ExportError("The row is incomplete. Check it against the access logs, and invoice it by hand.")
    if row["shadow"]:
        raise ExportError("The quota was in shadow mode, which is a dry run.")
    if set(row["key"]) != {"tenant"}:
        raise ExportError("The quota must have `key: tenant`.")

    quantity = Decimal(row["overage"])
    if not quantity:
        return None
    customer = settings.tenants.get(row["key"]["tenant"])
    if not customer:
        raise ExportError("The tenant has overage. Add it to [tenants].")

    charge = Charge(
        row_id=row["id"],
        customer=customer,
        quantity=quantity,
        unit=row["unit"],
        unit_cents=price_of(row, settings),
        currency=settings.currency,
        first_second=datetime.fromisoformat(row["period_start"]),
        last_second=datetime.fromisoformat(row["period_end"]) - timedelta(seconds=1),
    )
    return charge if charge.cents else None


def price_of(row: Row, settings: Settings) -> Decimal:
    """The price of the period's last plan that allowed overage. The tenant may have moved to an unmetered plan since."""
    history: list[Terms] = [*row["earlier_terms"], row]
    metered = [terms for terms in history if terms["included"] is not None]
    plan = (metered or history)[-1]["plan"] or NO_PLAN
    if plan not in settings.prices:
        raise ExportError(f'The overage has no price. Add "{plan}" to [prices].')
    return Decimal(settings.prices[plan])


class Exporter:
    def __init__(self, file: Path) -> None:
        try:
            table = tomllib.loads(file.read_text(), parse_float=Decimal)
            if "meters" in table:
                raise ValueError("replace meters with currency and [prices], and move since past the periods that were sent to meters")
            self.settings = Settings(**table)
        except (OSError, TypeError, ValueError) as error:
            raise ExportError(f"{file}: {error}") from error

        variable = f"{self.settings.system.upper()}_API_KEY"
        if not os.environ.get(variable):
            raise ExportError(f"Set {variable}.")
        self.system = connect(self.settings, os.environ[variable])

    def export(self, row: Row) -> bool:
        """Prints the outcome, and returns whether the billing system has all that the row bills."""
        name = f"{row['key'].get('tenant', row['quota'])} {row['period']}"
        errors: tuple[type[Exception], ...] = (ExportError, *self.system.errors)
        try:
            if charge := charge_of(row, self.settings):
                outcome = "invoiced" if self.system.invoice_once(charge) else "already invoiced"
                print(f"{name}: {charge.description} {outcome}", flush=True)
        except errors as error:
            print(f"{name}, row {row['id']}: {error}", file=sys.stderr)
            return False
        return True


def arguments(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("settings", type=Path, help="a TOML file; see docs/guides/invoicing.md")
    return parser


def main() -> None:
    options = arguments(__doc__).parse_args()
    exporter = Exporter(options.settings)
    try:
        usage = json.load(sys.stdin)
        rows: list[Row] = [row for row in usage["usage"] if row["quota"] == exporter.settings.quota]
        is_complete = usage["complete"] and not usage.get("next")
    except (KeyError, TypeError, ValueError) as error:
        raise ExportError("The input is not the output of `quorumgate usage --output json`.") from error
    if usage["usage"] and not rows:
        raise ExportError(f"The input has no row of the quota {exporter.settings.quota}. If it was renamed, correct `quota` in the settings.")
    if failed := sum(not exporter.export(row) for row in rows):
        raise ExportError(f"{failed} of {len(rows)} rows were not exported.")
    if not is_complete:
        raise ExportError(" ".join(["Rows may be missing from the input.", *usage.get("warnings", [])]))


if __name__ == "__main__":
    try:
        main()
    except ExportError as failure:
        sys.exit(str(failure))
