# Mounts the volume of values in the workers and the notebook.
patches:
  - target:
      name: worker|notebook
      kind: StatefulSet|Deployment
    patch: |
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: values
          persistentVolumeClaim:
            claimName: values
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value:
          name: values
          mountPath: /values
