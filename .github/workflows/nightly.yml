name: Nightly sweep

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  RUST_VERSION: "1.100"
  SEED_COUNT: "1000"

jobs:
  sweep:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup default "$RUST_VERSION"
      - name: Replay the scenarios
        run: cargo run --locked --release -p quorumgate-simulation -- replay simulation/scenarios/*.yaml
      - name: Sweep seeds that no earlier run has used
        # A re-run keeps its number, and so its seeds. A rare event may be missing from any range of seeds.
        run: |
          first=$((1000000 + GITHUB_RUN_NUMBER * SEED_COUNT))
          mkdir "$RUNNER_TEMP/sweep"
          cargo run --locked --release -p quorumgate-simulation -- sweep \
            --seeds "$first..$((first + SEED_COUNT))" --jobs "$(nproc)" --keep-going --any-coverage \
            --shrink-to "$RUNNER_TEMP/sweep/shrunk.yaml" --junit "$RUNNER_TEMP/sweep/junit.xml"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: sweep
          path: ${{ runner.temp }}/sweep
