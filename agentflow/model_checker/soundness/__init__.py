"""Checks the result of a search before it is reported.

Before a result is called a proof, `audit` checks that callbacks are deterministic, and `cross_check` runs a few real
simulations. The audit runs `instrumented` code, which records its lines and lets `hash_order` reorder its sets.
`confirmation` checks that the replay of a violation shows it.
"""
