"""Small helpers that every package may use. They import nothing of agentflow except `errors` and `introspection`."""
