# shellcheck shell=bash
# Settings and functions that .ci/run and .ci/extended share.
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0
# These builds are neither profiled nor shipped, so link-time optimization would only take time.
export CARGO_PROFILE_RELEASE_LTO=off
# The tests' clients, such as curl and Python's urllib, would send loopback requests to a configured proxy.
export no_proxy="localhost,127.0.0.1,::1,${no_proxy:-${NO_PROXY:-}}"
export NO_PROXY=$no_proxy

# Prints a heading with the elapsed time, and the CPU time of the commands that this shell has waited for so far.
step() {
    local stat
    read -ra stat <"/proc/$BASHPID/stat"
    printf '\n=== %s (%s s, CPU %s s)\n' "$1" "$SECONDS" "$(((stat[15] + stat[16]) / $(getconf CLK_TCK)))"
}

# need COMMAND PACKAGE...: installs the Debian packages unless the command exists.
need() {
    local command=$1
    shift
    command -v "$command" >/dev/null || debian_packages "$@"
}

debian_packages() {
    apt-get -o Acquire::Retries=5 update -q
    apt-get -o Acquire::Retries=5 install -qy --no-install-recommends "$@"
}

# virtualenv NAME PIP_ARGUMENT...: installs Python packages into target/NAME.
virtualenv() {
    local folder=target/$1
    shift
    [ -x "$folder/bin/pip" ] || python3 -m venv "$folder"
    "$folder/bin/pip" install --quiet --disable-pip-version-check "$@"
}

# conda_forge PACKAGE [PROGRAM]: installs a program from conda-forge into target/conda/PROGRAM. By default it has the package's name.
conda_forge() {
    local program=${2:-$1}
    [ -x "target/conda/$program/bin/$program" ] && return
    micromamba create --yes --quiet --prefix "$PWD/target/conda/$program" --override-channels --channel conda-forge "$1"
}

# Builds target/optimized/debug/quorumgate-simulation: our crates with light optimization, and the libraries that `cargo test` has built.
optimized_build() {
    CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_CODEGEN_UNITS=1 CARGO_BUILD_BUILD_DIR=target \
        cargo build --workspace --bin quorumgate-simulation --target-dir target/optimized
}

# Builds all packages at once. Each alone would select other features and rebuild its dependencies.
release_build() { cargo build --release --workspace --bins; }

# Sets $gateway to BINARY, or else to a release build. The simulator and the controller are beside it.
built_gateway() {
    [ -n "${BINARY:-}" ] || release_build
    gateway=$(realpath "${BINARY:-target/release/quorumgate}")
}

# third_party SCRIPT ARGUMENT...: runs a script of tests/third_party against $gateway, by default the release build.
third_party() {
    local script=$1
    shift
    virtualenv third-party --requirement tests/third_party/requirements.txt
    target/third-party/bin/python "tests/third_party/$script" --binary "${gateway:-target/release/quorumgate}" "$@"
}
