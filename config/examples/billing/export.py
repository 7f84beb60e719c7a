"""Sends the final rows of `quorumgate usage --output json`, read from standard input, to Stripe or Lago.

It keeps no state. The billing system knows what was sent, so any number of runs on any machines bill a row once.
"""

import argparse
import json
import os
import sys
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import ROUND_DOWN, Context, Decimal
from pathlib import Path
from typing import Literal, TypedDict

from usage_event import BillingSystem, ExportError, UsageEvent

# Stripe rejects a value with more significant digits.
PRECISION = Context(prec=15, rounding=ROUND_DOWN)
# The events of a shorter period could be mistaken for those of the period before it.
PERIOD_MIN = timedelta(minutes=3)


class Row(TypedDict):
    id: str
    quota: str
    key: dict[str, str]
    period: str
    period_start: str | None
    period_end: str | None
    used: str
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
    meters: dict[Literal["used", "overage"], str]
    # By tenant: a Stripe customer ID, or the external ID of a Lago subscription.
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
        if "overage" not in self.meters or set(self.meters) - {"used", "overage"}:
            raise ValueError("meters must have the key overage, and may have the key used")
        if any(len(set(table.values())) < len(table) for table in (self.meters, self.tenants)):
            raise ValueError("two meters or two tenants have the same value")


def connect(settings: Settings, api_key: str) -> BillingSystem:
    """Imports only the SDK that is needed."""
    if settings.system == "stripe":
        from stripe_meters import StripeMeters

        return StripeMeters(settings.url, api_key)
    from lago_events import LagoEvents

    return LagoEvents(settings.url, api_key)


def events(row: Row, settings: Settings) -> list[UsageEvent]:
    """Raises ExportError if the row must not be invoiced."""
    if row["id"] in settings.skip or row["period"] < settings.since.isoformat():
        return []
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
    end = datetime.fromisoformat(row["period_end"])
    if end - datetime.fromisoformat(row["period_start"]) < PERIOD_MIN:
        raise ExportError("The period is too short. Invoice it by hand.")
    customer = settings.tenants.get(row["key"]["tenant"])
    if not customer:
        if Decimal(row["overage"]):
            raise ExportError("The tenant has overage. Add it to [tenants].")
        return []
    return [
        UsageEvent(f"{row['id']}-{field}", customer, meter, PRECISION.create_decimal(row[field]), int(end.timestamp()))
        for field, meter in settings.meters.items()
        if Decimal(row[field])
    ]


class Exporter:
    def __init__(self, file: Path, next_invoice: bool) -> None:
        try:
            self.settings = Settings(**tomllib.loads(file.read_text()))
        except (OSError, TypeError, ValueError) as error:
            raise ExportError(f"{file}: {error}") from error
        variable = f"{self.settings.system.upper()}_API_KEY"
        if not os.environ.get(variable):
            raise ExportError(f"Set {variable}.")
        self.system = connect(self.settings, os.environ[variable])
        self.next_invoice = next_invoice

    def export(self, row: Row) -> bool:
        """Prints the outcome, and returns whether the billing system has all that the row bills."""
        name = f"{row['key'].get('tenant', row['quota'])} {row['period']}"
        errors: tuple[type[Exception], ...] = (ExportError, *self.system.errors)
        try:
            for event in events(row, self.settings):
                outcome = "sent" if self.send_once(event) else "already sent"
                print(f"{name}: {event.meter} {event.amount:f} {outcome}", flush=True)
        except errors as error:
            print(f"{name}, row {row['id']}: {error}", file=sys.stderr)
            return False
        return True

    def send_once(self, event: UsageEvent) -> bool:
        recorded = self.system.recorded(event)
        if recorded == event.amount:
            return False
        if recorded:
            raise ExportError(f"{event.meter} already has {recorded:f} instead of {event.amount:f}. Correct the invoice by hand.")
        timestamp = event.timestamp(self.next_invoice)
        # Both systems would accept the event, and never bill it.
        if self.system.is_invoiced(event, timestamp):
            advice = "Invoice the row by hand." if self.next_invoice else "Repeat the export with --next-invoice."
            raise ExportError(f"The invoice is already finalized. {advice}")
        is_new = self.system.send(event, timestamp)
        if self.system.is_invoiced(event, timestamp):
            raise ExportError(f"The invoice was finalized during the export. Check that it has {event.meter} {event.amount:f}.")
        return is_new


def arguments(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("settings", type=Path, help="a TOML file; see docs/guides/invoicing.md")
    parser.add_argument("--next-invoice", action="store_true", help="put unsent usage on the invoice of the following period")
    return parser


def main() -> None:
    options = arguments(__doc__).parse_args()
    exporter = Exporter(options.settings, options.next_invoice)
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
