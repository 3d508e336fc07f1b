# `kubectl apply -k .` applies all files of this list. Written by `agentflow deploy kubernetes`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: @{name}
resources: @{resources}
# The image of all containers. Change it here to upgrade.
images:
  - name: agentflow
    newName: @{image}
    @{kind}: @{tag}
