#!/bin/sh
# Makes the container image `quorumgate`: the binary, the libraries that it needs, and nothing else.
#
#   sh config/deploy/image.sh [BINARY] [NAME:TAG]
#
# Without BINARY, build.sh builds it first.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)
binary=${1:-$(sh "$root/config/deploy/build.sh")}
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context/root/etc/ssl/certs" "$context/own/data" "$context/own/files"
strip -o "$context/root/quorumgate" "$binary"
ldd "$binary" | grep -o '/[^ ]*' | while read -r library; do
    mkdir -p "$context/root$(dirname "$library")"
    cp -L "$library" "$context/root$library"
done
# For identity providers and upstreams with public certificates.
[ ! -e /etc/ssl/certs/ca-certificates.crt ] || cp -L /etc/ssl/certs/ca-certificates.crt "$context/root/etc/ssl/certs/"
cat >"$context/Dockerfile" <<'FILE'
FROM scratch
COPY root /
COPY --chown=65532:65532 own /
USER 65532:65532
ENTRYPOINT ["/quorumgate"]
CMD ["run", "--config", "/etc/quorumgate/node.yaml"]
FILE
docker build --tag "${2:-quorumgate}" "$context"
