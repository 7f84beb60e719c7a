"""Release a9cf5237 stored a secret in place of a token ID or a key's name. The new version must remove both, and spare the secret's key.

    python3 tests/releases/misplaced_secrets.py --old target/releases/quorumgate-a9cf5237 --new target/release/quorumgate
"""

import argparse
import pathlib
import signal
import subprocess
import tempfile

from nodes import PATIENCE_S, Cluster, Release, bench
from records import Records, expect

CONFIGURATION = "routes: [{name: hello, match: {path: /}, access: public, respond: {status: 200}}]"


def check(cluster: Cluster, old: Release, new: Release) -> None:
    node = cluster.nodes[0]

    def expect_message(text: str, *arguments: str) -> None:
        command = [new.binary, *arguments, "--admin", f"127.0.0.1:{node.admin}"]
        message = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False).stderr
        assert text in message, message

    records = Records(cluster, old.protocol, upstream=0)
    records.bootstrap(old)
    records.apply_text(CONFIGURATION)

    secret = node.call("POST", "/v1/keys", {"name": "ci"})["key"]
    token_ids = [secret, bench.token(cluster.secret, 0, cluster.created_s).decode()]
    node.call("POST", "/v1/keys", {"name": secret})
    for token_id in token_ids:
        node.call("POST", "/v1/revocations", {"token": token_id})

    cluster.stop()
    cluster.start(new)
    cluster.wait_for_protocol(new.protocol)

    expect_message("also a secret of API key ci", "key", "delete", secret)
    expect("the remaining keys", [key["name"] for key in node.call("GET", "/v1/keys")["keys"]], ["ci"])

    for token_id in token_ids:
        expect_message("had not revoked that credential", "revoke", "--undo", "--token", token_id)
    expect("the remaining revocations", node.call("GET", "/v1/revocations")["revocations"], [])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", required=True, type=Release.of, metavar="BINARY")
    parser.add_argument("--new", required=True, type=Release.of, metavar="BINARY")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(pathlib.Path(folder), 1, options.old)
        try:
            check(cluster, options.old, options.new)
        finally:
            cluster.stop(signal.SIGKILL)
    print("ok      misplaced secrets can be removed")


if __name__ == "__main__":
    main()
