# Gives each master a host name: master-0.masters, master-1.masters, ...
apiVersion: v1
kind: Service
metadata:
  name: masters
spec:
  clusterIP: None
  # Masters must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: agentflow
    app.kubernetes.io/component: master
  ports:
    - name: nodes
      port: 6767
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: master
spec:
  serviceName: masters
  replicas: @{replicas}
  # Start all at once, because none is ready until a majority is up. Updates still replace one at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  # A master that comes back with an empty disk could vote twice.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: agentflow
      app.kubernetes.io/component: master
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agentflow
        app.kubernetes.io/component: master
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A leader transfers leadership within 2 seconds, and a process that hangs terminates itself after 30.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Spread the masters over separate machines if possible.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: agentflow
              app.kubernetes.io/component: master
      containers:
        - name: master
          image: agentflow
          args: @{command}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - name: nodes
              containerPort: 6767
            - name: metrics
              containerPort: 9464
          # Reading a long log takes time.
          startupProbe:
            httpGet:
              path: /live
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          # Checks only that the process responds. If it required a leader, a partition would restart all masters.
          livenessProbe:
            httpGet:
              path: /live
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Checks that it knows a leader and has caught up. Updates and evictions wait for it.
          readinessProbe:
            httpGet:
              path: /ready
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/agentflow
            - name: tmp
              mountPath: /tmp
            # The container sees only its own key. subPath mounts are not updated while it runs, so renewed
            # certificates need `kubectl rollout restart`.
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
            secretName: masters
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        # Use a block device, never a network file system, on which SQLite's locks may not hold.
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
# Draining machines evicts one master at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: masters
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: agentflow
      app.kubernetes.io/component: master
