"""Spans of OpenTelemetry: a run is a span, its attempts are its children, agents' messages carry the context.

Law: a program that does not use OpenTelemetry pays for a look into a dictionary, and loads nothing.

* `here` says whether anybody traces, and is all that the rest of the package imports.
* `spans` makes the spans; it is loaded when somebody does.
"""
