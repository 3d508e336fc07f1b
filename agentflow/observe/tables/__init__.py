"""The tables of a cluster and of a run: their columns, their rows, and the files they are exported to.

`schemas` lists every table with the meaning of each column. `rows` and `elections` read the rows from the control plane,
the masters and the trace. `frames` makes DataFrames of them. `export` writes these to files and reads them back, with
`cell_text` for text that a spreadsheet would take for a formula.
"""
