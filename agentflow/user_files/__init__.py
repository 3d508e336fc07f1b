"""Reads text files and tables as users save them.

Law: a file or table gives the same result as its clean form, or an `InvalidConfig` that names the cause and the next
step. Where two readings are possible, none is chosen silently.

- `text`: encodings, line ends, and the usual reasons why a parser rejects a file.
- `tables`: finds the header and the rows of a table. It uses `grids` for the cells of each kind of table, and
  `numbers` for numbers written as text.
"""
