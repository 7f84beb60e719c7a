#!/bin/sh
# Makes a Debian package.
#
#   sh config/deploy/package.sh [BINARY] [FOLDER]
#
# The package also gets `quorumgate-simulation`, from the directory of BINARY. Without BINARY, build.sh builds both first.
# A folder `licenses` beside BINARY, as licenses.py writes it, is included too.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
binary=${1:-$(SIMULATOR=on sh "$root/config/deploy/build.sh")}
version=$("$binary" --version | cut -d ' ' -f 2)
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"
install -Dm755 -s "$binary" "$tree/usr/bin/quorumgate"
simulator=$(dirname "$binary")/quorumgate-simulation
if [ -x "$simulator" ]; then
    install -Dm755 -s "$simulator" "$tree/usr/bin/quorumgate-simulation"
else
    echo "Warning: $simulator is missing, so \`quorumgate simulate\` will not work. SIMULATOR=on makes build.sh build it." >&2
fi
install -Dm644 "$here/quorumgate.service" "$tree/lib/systemd/system/quorumgate.service"
install -Dm644 "$here/node.yaml" "$tree/etc/quorumgate/node.yaml"
install -Dm644 -t "$tree/usr/share/quorumgate" "$here/debian/default" "$here/debian/logrotate"
install -Dm644 -t "$tree/usr/share/quorumgate" "$here/prometheus.rules.yaml" "$here/grafana.json"
# The manual, with the examples that it links to. A trial of the examples leaves keys beside them.
(cd "$root" && find docs config/examples config/schema config/deploy/grafana.json config/deploy/helm/files \
    -regextype posix-extended -regex '.*\.(md|png|yaml|json|py)|.*/requirements.txt' \
    -exec install -Dm644 {} "$tree/usr/share/doc/quorumgate/{}" \;)
install -Dm644 "$root/LICENSE" "$tree/usr/share/doc/quorumgate/copyright"
licenses=$(dirname "$binary")/licenses
[ ! -d "$licenses" ] || cp -R "$licenses" "$tree/usr/share/doc/quorumgate"
install -d "$tree/usr/share/man/man1" "$tree/usr/share/bash-completion/completions" "$tree/usr/share/zsh/vendor-completions" \
    "$tree/usr/share/fish/vendor_completions.d" "$tree/DEBIAN"
"$binary" man "$tree/usr/share/man/man1"
gzip -9n "$tree"/usr/share/man/man1/*
"$binary" completions bash >"$tree/usr/share/bash-completion/completions/quorumgate"
"$binary" completions zsh >"$tree/usr/share/zsh/vendor-completions/_quorumgate"
"$binary" completions fish >"$tree/usr/share/fish/vendor_completions.d/quorumgate.fish"
libc=$(objdump -T "$tree"/usr/bin/* | grep -o 'GLIBC_[0-9.]*' | sort -Vu | tail -1 | cut -d _ -f 2)
cat >"$tree/DEBIAN/control" <<FILE
Package: quorumgate
Version: $version
Architecture: $(dpkg --print-architecture)
Maintainer: quorumgate <quorumgate@localhost>
Depends: libc6 (>= $libc), libgcc-s1, adduser
Recommends: logrotate
Suggests: ca-certificates
Section: httpd
Priority: optional
Description: API gateway with exact cluster-wide quotas
 Three to five equal nodes authenticate, route and limit requests. A limit holds
 for all of them together, without any external store.
FILE
echo /etc/quorumgate/node.yaml >"$tree/DEBIAN/conffiles"
install -m755 "$here/debian/postinst" "$here/debian/prerm" "$here/debian/postrm" "$tree/DEBIAN"
dpkg-deb --root-owner-group --build "$tree" "${2:-.}"
