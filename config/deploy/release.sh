#!/bin/sh
# Builds all files of a release into one folder, and prints its path. Needs cargo, Python, binutils, dpkg-deb, Docker and Helm.
# The files are for this machine's architecture, x86-64 or arm64, because PGO has to run the binary.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)

# The oldest glibc on which a release must run. docs/start/install.md states it.
GLIBC_OLDEST=2.34

usage() {
    cat <<TEXT
Usage: sh config/deploy/release.sh [--binaries FOLDER] [--out FOLDER] [--fast]

  --binaries FOLDER  Package the binaries in FOLDER, which were built from this commit. Default: run build.sh
  --out FOLDER       A new or empty folder for the files. Default: target/release-files/VERSION
  --fast             Use the lowest compression level, for a trial
TEXT
}

fail() {
    echo "error: $*" >&2
    exit 1
}

# Finds problems before the build, which can take hours.
check_prerequisites() {
    for tool in cargo python3 objdump strip dpkg-deb docker helm; do
        command -v "$tool" >/dev/null || fail "$tool is not installed"
    done
    docker info >/dev/null || fail "Docker is not available, so the image cannot be built"
    for key in version appVersion; do
        grep -qxF "$key: $version" "$here/helm/Chart.yaml" || fail "set $key to $version in config/deploy/helm/Chart.yaml"
    done
    grep -qxF "## $version" "$root/docs/CHANGELOG.md" || fail "add a section for $version to docs/CHANGELOG.md"
    if [ -e "$out" ] && [ -n "$(ls -A "$out")" ]; then
        fail "$out is not an empty folder. Remove it, or choose another with --out"
    fi
}

# check_binary PATH: it has this version, and runs on every supported distribution.
check_binary() {
    [ -x "$1" ] || fail "$1 is missing or not executable"
    headers=$(objdump -p "$1")

    glibc=$(echo "$headers" | sed -n 's/GLIBC_ABI_DT_RELR/GLIBC_2.36/; s/.* GLIBC_//p' | sort -V | tail -1)
    [ -n "$glibc" ] || fail "$1 is not linked dynamically with glibc"
    if ! printf '%s\n' "$glibc" "$GLIBC_OLDEST" | sort -VC; then
        fail "$1 needs glibc $glibc, but a release must run on $GLIBC_OLDEST. Build it on an older distribution, such as Debian 12"
    fi
    for library in $(echo "$headers" | sed -n 's/^ *NEEDED *//p'); do
        case $library in
        libc.so.* | libm.so.* | libdl.so.* | librt.so.* | libpthread.so.* | ld-linux* | libgcc_s.so.*) ;;
        *) fail "$1 needs $library, but a release may need only glibc and libgcc" ;;
        esac
    done

    found=$("$1" --version | cut -d ' ' -f 2)
    [ "$found" = "$version" ] || fail "$1 has version $found, but the sources have $version"
    echo "$(basename "$1") needs glibc $glibc"
}

# archive NAME: packs the folder $work/NAME.
archive() {
    tar --create --file "$files/$1.tar.gz" --use-compress-program "gzip -n -$level" \
        --sort=name --owner=0 --group=0 --numeric-owner --mode=go=rX --directory "$work" "$1"
}

make_archives() {
    for program in $programs; do
        install -m755 "$binaries/$program" "$stage"
        if [ -e "$binaries/$program.debug" ]; then
            install -Dm644 "$binaries/$program.debug" "$stage-debug/$program.debug"
        fi
    done
    cp "$root/LICENSE" "$root/docs/CHANGELOG.md" "$here/node.yaml" "$here/quorumgate.service" "$stage"
    archive "$name"
    [ ! -d "$stage-debug" ] || archive "$name-debug"
}

make_image() {
    sh "$here/image.sh" "$stage/quorumgate" "quorumgate:$version"
    docker save "quorumgate:$version" >"$files/$name-image.tar"
    gzip -n "-$level" "$files/$name-image.tar"
}

make_chart() {
    cp -RL "$here/helm" "$work/chart"
    cp "$root/LICENSE" "$work/chart"
    helm package "$work/chart" --destination "$files"
}

version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
out=$root/target/release-files/$version
binaries=
level=9
while [ $# -gt 0 ]; do
    case $1 in
    --binaries | --out)
        [ -n "${2:-}" ] || fail "$1 needs a folder"
        if [ "$1" = --out ]; then out=$(realpath -m "$2"); else binaries=$(realpath "$2"); fi
        shift
        ;;
    --fast) level=1 ;;
    -h | --help) usage && exit ;;
    *) usage >&2 && fail "unknown argument: $1" ;;
    esac
    shift
done

# Only the folder's path goes to standard output.
exec 3>&1 >&2
umask 022
check_prerequisites

# The output folder appears only when it is complete.
mkdir -p "$(dirname "$out")"
work=$(mktemp -d "$out.partial.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
name=quorumgate-$version-linux-$(uname -m)
stage=$work/$name
files=$work/files
mkdir "$stage" "$files"
python3 -B "$here/licenses.py" "$stage/licenses"

if [ -z "$binaries" ]; then
    built=$(PGO=${PGO:-on} CONTROLLER=on SIMULATOR=on sh "$here/build.sh")
    binaries=$(dirname "$built")
fi
programs="quorumgate quorumgate-controller quorumgate-simulation"
for program in $programs; do
    check_binary "$binaries/$program"
done

make_archives
DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=$level sh "$here/package.sh" "$stage/quorumgate" "$files"
make_image
make_chart

(cd "$files" && sha256sum quorumgate* >SHA256SUMS)
mv --no-target-directory "$files" "$out"
echo "$out" >&3
