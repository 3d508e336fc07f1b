"""Reads text files and tables in the forms in which users save them.

An untidy file gives the same result as its clean form, or an `InvalidConfig` with the cause and the fix.
An ambiguous file is rejected rather than guessed.

- `text`: encodings, line endings, and the usual reasons why a parser rejects a file.
- `tables`: finds the header and the rows of a table. It uses `grids` for the cells of each kind of table,
  and `numbers` for numbers written as text.
"""
