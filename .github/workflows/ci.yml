# Runs .ci/run on GitHub Actions. actionlint accepts this file, but it has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The scripts install missing packages only as root, which is the user of this container.
    container:
      image: rust:1.100-bookworm
      # Some tests wait until a killed server is gone, which needs a process that reaps orphans.
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run
