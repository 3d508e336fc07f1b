"""Reads and writes workflows: as lists, tables, dicts, JSON, WfFormat, NetworkX and Graphviz."""
