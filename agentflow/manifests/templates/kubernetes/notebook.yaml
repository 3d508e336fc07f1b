# JupyterLab inside the cluster's network, with a client's certificate. `kubectl port-forward deployment/notebook 8888`
# opens it on your machine, and `kubectl logs deployment/notebook` shows its address with the token.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: notebook
spec:
  replicas: 1
  # During a rolling update, two pods would share one disk.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: agentflow
      app.kubernetes.io/component: notebook
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agentflow
        app.kubernetes.io/component: notebook
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The pod's pause container is then process 1, and reaps the processes that kernels leave behind.
      shareProcessNamespace: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: notebook
          image: agentflow
          command: [jupyter, lab, --no-browser, --ip=0.0.0.0, --port=8888, --ServerApp.root_dir=/notebooks]
          envFrom:
            - secretRef:
                name: environment
                optional: true
          ports:
            - name: http
              containerPort: 8888
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
            limits:
              memory: 4Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: notebooks
              mountPath: /notebooks
            - name: tmp
              mountPath: /tmp
            - name: certificate
              mountPath: /etc/agentflow/tls
              readOnly: true
      volumes:
        - name: notebooks
          persistentVolumeClaim:
            claimName: notebooks
        - name: tmp
          emptyDir: {}
        - name: certificate
          secret:
            secretName: clients
            defaultMode: 0440
            items:
              - key: ca.pem
                path: ca.pem
              - key: notebook.cert.pem
                path: cert.pem
              - key: notebook.key.pem
                path: key.pem
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: notebooks
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
