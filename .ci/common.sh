# shellcheck shell=bash
# Settings and functions that the scripts in .ci share.
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0
# The tests' clients, such as curl and Python's urllib, would send loopback requests to a configured proxy.
export no_proxy="localhost,127.0.0.1,::1,${no_proxy:-${NO_PROXY:-}}"
export NO_PROXY=$no_proxy

# Prints a heading with the elapsed time, and the CPU time of the commands that this shell has waited for so far.
step() {
    local stat
    read -ra stat <"/proc/$BASHPID/stat"
    printf '\n=== %s (%s s, CPU %s s)\n' "$1" "$SECONDS" "$(((stat[15] + stat[16]) / $(getconf CLK_TCK)))"
}

# locked NAME COMMAND...: suites can run at the same time, but two installations into one place cannot.
locked() {
    mkdir -p target/locks
    flock --close "target/locks/$1" "${@:2}"
}

# need COMMAND PACKAGE...: installs the Debian packages unless the command exists.
need() {
    local command=$1
    shift
    command -v "$command" >/dev/null || debian_packages "$@"
}

debian_packages() {
    locked apt apt-get -o Acquire::Retries=5 update -q
    locked apt apt-get -o Acquire::Retries=5 install -qy --no-install-recommends "$@"
}

# virtualenv NAME PIP_ARGUMENT...: installs Python packages into target/NAME.
virtualenv() {
    local folder=target/$1
    shift
    [ -x "$folder/bin/pip" ] || locked pip python3 -m venv "$folder"
    # Python compiles the few modules that are imported.
    locked pip "$folder/bin/pip" install --quiet --no-compile --disable-pip-version-check "$@"
}

# conda_forge PACKAGE [PROGRAM]: installs a program from conda-forge into target/conda/PROGRAM. By default it has the package's name.
conda_forge() { conda_environment "${2:-$1}" "${2:-$1}" "$1"; }

# conda_environment NAME PROGRAM PACKAGE...: installs packages from conda-forge into target/conda/NAME, unless it has the program.
conda_environment() {
    local prefix=$PWD/target/conda/$1
    # shellcheck disable=SC2016  # The inner shell looks for the program once it holds the lock.
    locked conda sh -c '[ -x "$0" ] || "$@"' "$prefix/bin/$2" \
        micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "${@:3}"
}

# Sets $llvm to a folder with the tools of the compiler's LLVM version.
llvm_tools() {
    llvm=$(rustc --print sysroot)/lib/rustlib/$(rustc --print host-tuple)/bin
    [ -x "$llvm/llvm-profdata" ] || locked rustup rustup component add llvm-tools
}

# release_files FOLDER: installs the tools of release.sh, and runs it.
release_files() {
    need curl curl ca-certificates
    command -v helm >/dev/null || conda_forge kubernetes-helm helm
    [ -n "${LLVM_PROFDATA:-}" ] || llvm_tools
    PATH=$PATH:$PWD/target/conda/helm/bin sh config/deploy/release.sh --out "$1"
}

# Sets $gateway to BINARY, or else to a release build. The simulator and the controller are beside it.
built_gateway() {
    # All packages at once. Each alone would select other features and rebuild its dependencies.
    [ -n "${BINARY:-}" ] || cargo build --release --workspace --bins
    gateway=$(realpath "${BINARY:-target/release/quorumgate}")
}

# third_party SCRIPT ARGUMENT...: runs a script of tests/third_party against $gateway.
third_party() {
    local script=$1
    shift
    virtualenv third-party --requirement tests/third_party/requirements.txt
    target/third-party/bin/python "tests/third_party/$script" --binary "$gateway" "$@"
}
