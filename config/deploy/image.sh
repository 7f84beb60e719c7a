#!/bin/sh
# Makes the container image `quorumgate`: the binary, the libraries that it needs, and nothing else.
#
#   sh config/deploy/image.sh [BINARY] [NAME:TAG]
#
# The image also gets `quorumgate-controller`, if that is in the directory of BINARY. Without BINARY, build.sh builds both first.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)
binary=${1:-$(CONTROLLER=${CONTROLLER:-on} sh "$root/config/deploy/build.sh")}
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context/root/etc/ssl/certs" "$context/own/data" "$context/own/files"
pack() {
    strip -o "$context/root/$2" "$1"
    ldd "$1" | grep -o '/[^ ]*' | while read -r library; do
        mkdir -p "$context/root$(dirname "$library")"
        cp -L "$library" "$context/root$library"
    done
}
pack "$binary" quorumgate
controller=$(dirname "$binary")/quorumgate-controller
if [ -e "$controller" ]; then
    pack "$controller" quorumgate-controller
elif [ "${CONTROLLER:-}" != off ]; then
    echo "$controller does not exist, so this image cannot run the Kubernetes controller." >&2
fi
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
