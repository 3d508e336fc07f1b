apiVersion: v1
kind: Namespace
metadata:
  name: @{name}
  labels:
    # Kubernetes rejects any pod in this namespace that could gain privileges on its node.
    pod-security.kubernetes.io/enforce: restricted
