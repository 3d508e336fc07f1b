"""Generates the files that run a cluster in containers: an image, and manifests for Docker Compose or Kubernetes.

1. `plan` validates the cluster's size and names in a `Plan`, and builds the command lines of its masters
   and workers.
2. `templates` fills the placeholders of plain YAML files, and quotes each value so that it cannot change
   their structure.
3. `image` generates the Dockerfile and its context. `compose` and `kubernetes` generate the manifests, and
   `secrets_of` converts a folder of certificates to Kubernetes secrets.
4. `write_files` in `folder` writes the result, without overwriting files that the user has changed.

Nothing here starts a container or connects to a cluster.
"""
