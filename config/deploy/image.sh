#!/bin/sh
# Makes the container image `quorumgate`: the binary, the libraries that it needs, and nothing else.
#
#   sh config/deploy/image.sh [BINARY] [NAME:TAG]
#
# The image also gets `quorumgate-controller` and `quorumgate-simulation`, if they are in the directory of BINARY.
# Without BINARY, build.sh builds all three first.
# A folder `licenses` beside BINARY, as licenses.py writes it, is included too.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)
if [ "$(uname -s)" != Linux ]; then
    echo "error: the image needs Linux binaries. docs/start/install.md says how to build it on macOS." >&2
    exit 1
fi
binary=${1:-$(CONTROLLER=${CONTROLLER:-on} SIMULATOR=${SIMULATOR:-on} sh "$root/config/deploy/build.sh")}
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
# pack_companion PROGRAM on|off PURPOSE
pack_companion() {
    program=$(dirname "$binary")/$1
    if [ -e "$program" ]; then
        pack "$program" "$1"
    elif [ "$2" != off ]; then
        echo "$program does not exist, so this image cannot run $3." >&2
    fi
}
pack "$binary" quorumgate
pack_companion quorumgate-controller "${CONTROLLER:-on}" "the Kubernetes controller"
pack_companion quorumgate-simulation "${SIMULATOR:-on}" "the simulator"
# The simulator copies an access log there when it comes from a pipe.
mkdir -m 1777 "$context/root/tmp"
# For identity providers and upstreams with public certificates.
[ ! -e /etc/ssl/certs/ca-certificates.crt ] || cp -L /etc/ssl/certs/ca-certificates.crt "$context/root/etc/ssl/certs/"
install -Dm644 "$root/LICENSE" "$context/root/usr/share/doc/quorumgate/copyright"
licenses=$(dirname "$binary")/licenses
[ ! -d "$licenses" ] || cp -R "$licenses" "$context/root/usr/share/doc/quorumgate"
# The licenses of the files that come from this machine, where Debian and Ubuntu keep them.
for notice in /usr/share/doc/libc6/copyright /usr/share/doc/libgcc-s1/copyright /usr/share/doc/ca-certificates/copyright \
    /usr/share/common-licenses/LGPL-2.1 /usr/share/common-licenses/GPL-3; do
    [ ! -e "$notice" ] || install -Dm644 "$notice" "$context/root$notice"
done
cat >"$context/Dockerfile" <<'FILE'
FROM scratch
COPY root /
COPY --chown=65532:65532 own /
USER 65532:65532
ENTRYPOINT ["/quorumgate"]
CMD ["run", "--config", "/etc/quorumgate/node.yaml"]
FILE
docker build --tag "${2:-quorumgate}" "$context"
