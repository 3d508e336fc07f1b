# The hooks use the tools of the active environment, so their versions are those of the `dev` extra.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: ruff check --fix --force-exclude
        language: system
        types_or: [python, pyi]
      - id: ruff-format
        name: ruff format
        entry: ruff format --force-exclude
        language: system
        types_or: [python, pyi]
      - id: import-layers
        name: import layers
        entry: lint-imports
        language: system
        files: ^(agentflow/.*\.py|pyproject\.toml)$
        pass_filenames: false
