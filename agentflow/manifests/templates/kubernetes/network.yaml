# Certificates control access. This policy also stops other pods from connecting at all.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: nodes
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: agentflow
  # Outgoing connections are not restricted, because tasks need them.
  policyTypes: [Ingress]
  ingress:
    # Masters, workers and the notebook connect to masters and workers.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: agentflow
      ports:
        - port: 6767
        - port: 6768
    # Prometheus reads metrics; name its namespace here.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: 9464
