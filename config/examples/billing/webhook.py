"""Receives the gateway's usage webhooks on loopback, and exports the row of each `usage.finalized` event.

It responds with 2xx only once the billing system has the row. Until then the cluster retries, so the receiver needs no queue.
"""

import sys
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

from charge import TIMEOUT_S, ExportError
from export import Exporter, arguments
from standardwebhooks import Webhook, WebhookVerificationError

BODY_BYTES_MAX = 1 << 20
# The leader has at most this many final rows in flight.
THREADS = 8


class Receiver(HTTPServer):
    request_queue_size = 64

    def __init__(self, port: int, secret: str, settings: Path) -> None:
        self.verifier = Webhook(secret if secret.startswith("whsec_") else secret.encode())
        # Each event reads the settings again, so a new tenant needs no restart. The first call only validates them.
        self.exporter = partial(Exporter, settings)
        self.exporter()
        super().__init__(("127.0.0.1", port), Handler)


class Handler(BaseHTTPRequestHandler):
    server: Receiver
    timeout = TIMEOUT_S

    def do_POST(self) -> None:
        self.send_response(self.receive())
        self.end_headers()

    def receive(self) -> HTTPStatus:
        length = self.headers.get("content-length", "")
        if not length.isdecimal() or int(length) > BODY_BYTES_MAX:
            return HTTPStatus.LENGTH_REQUIRED
        try:
            event = self.server.verifier.verify(self.rfile.read(int(length)), dict(self.headers))
            exporter = self.server.exporter()
        except WebhookVerificationError:
            return HTTPStatus.UNAUTHORIZED
        except ExportError as error:
            print(error, file=sys.stderr)
            return HTTPStatus.SERVICE_UNAVAILABLE
        if event["type"] != "usage.finalized" or event["data"]["quota"] in exporter.settings.ignore_quotas:
            return HTTPStatus.NO_CONTENT
        return HTTPStatus.NO_CONTENT if exporter.export(event["data"]) else HTTPStatus.SERVICE_UNAVAILABLE


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--secret-file", type=Path, required=True, help="the secret of the nodes' usage_webhook")
    options = parser.parse_args()
    receiver = Receiver(options.port, options.secret_file.read_text().rstrip("\n"), options.settings)
    for _ in range(THREADS - 1):
        Thread(target=receiver.serve_forever, daemon=True).start()
    receiver.serve_forever()


if __name__ == "__main__":
    try:
        main()
    except (ExportError, OSError) as failure:
        sys.exit(str(failure))
