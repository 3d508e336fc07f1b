# `kubectl scale statefulset worker --replicas=N` adds workers, once they have certificates.
apiVersion: v1
kind: Service
metadata:
  name: workers
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: agentflow
    app.kubernetes.io/component: worker
  ports:
    - name: nodes
      port: 6768
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: worker
spec:
  serviceName: workers
  replicas: @{replicas}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: agentflow
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agentflow
        app.kubernetes.io/component: worker
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The pod's pause container is then process 1, and reaps the processes that tasks leave behind.
      shareProcessNamespace: true
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          image: agentflow
          args: @{command}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          # Credentials for the bucket, the lock database and tasks, such as AWS_ACCESS_KEY_ID and AGENTFLOW_LOCKS.
          envFrom:
            - secretRef:
                name: environment
                optional: true
          ports:
            - name: nodes
              containerPort: 6768
            - name: metrics
              containerPort: 9464
          startupProbe:
            httpGet:
              path: /live
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          # Restarted after five minutes without a reply. A task that holds the GIL delays replies.
          livenessProbe:
            httpGet:
              path: /live
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 30
          readinessProbe:
            httpGet:
              path: /ready
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
          # Size these for your tasks. A worker that exceeds its limit is killed, and its tasks are retried elsewhere.
          resources:
            requests:
              cpu: "1"
              memory: 1Gi
            limits:
              memory: 4Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: tmp
              mountPath: /tmp
            - name: certificates
              mountPath: /etc/agentflow/tls/ca.pem
              subPath: ca.pem
              readOnly: true
            - name: certificates
              mountPath: /etc/agentflow/tls/cert.pem
              subPathExpr: $(POD_NAME).cert.pem
              readOnly: true
            - name: certificates
              mountPath: /etc/agentflow/tls/key.pem
              subPathExpr: $(POD_NAME).key.pem
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: certificates
          secret:
            secretName: workers
            defaultMode: 0440
