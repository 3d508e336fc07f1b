# The quick checks. The extended suite and the other versions of Python are in .ci/run and .ci/release.
name: checks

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
  check:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: lint
            extra: dev
            command: ruff check . && ruff format --check . && lint-imports
          - name: types
            extra: test  # mypy reads the types of the optional libraries
            command: mypy
          - name: standard suite
            extra: dev
            command: python -m pytest -q -n logical --suite standard --no-skips --shuffle 1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: python -m pip install -q -e '.[${{ matrix.extra }}]'
      - run: ${{ matrix.command }}
