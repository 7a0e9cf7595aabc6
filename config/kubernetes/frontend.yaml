# The frontends, and the Service that applications connect to.
apiVersion: v1
kind: Service
metadata:
  name: gcache
  labels: &labels
    app.kubernetes.io/name: gcache
    app.kubernetes.io/component: frontend
spec:
  selector: *labels
  ports:
    - {name: http, port: 9999, targetPort: http, appProtocol: http}
    - {name: resp, port: 9379, targetPort: resp, appProtocol: tcp}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gcache-frontend
  labels: &labels
    app.kubernetes.io/name: gcache
    app.kubernetes.io/component: frontend
spec:
  replicas: 3
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      # frontend.drain_delay (15 s) plus process.shutdown_grace (10 s), with a margin.
      terminationGracePeriodSeconds: 35
      # The variables for a Service named gcache or gcache-* would share the prefix of gcache's own.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Secret files belong to root. This group gives the process access to them.
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        # Soft constraints, so that the remaining zones can replace the frontends of a failed one.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
          matchLabelKeys: [pod-template-hash]
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: gcache
          image: gcache
          args: [frontend]
          envFrom:
            - configMapRef: {name: gcache}
            - configMapRef: {name: gcache-frontend}
          env:
            # The address that the nodes list for Prometheus.
            - name: GCACHE__PROCESS__ADVERTISE_HOST
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            # Kubernetes 1.35 and later copy this label from the pod's Node. Without it, the zone is "default".
            - name: GCACHE__PROCESS__ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            # Without a CPU limit, the default is one worker for each core of the machine, and each worker connects to
            # every node.
            - name: GCACHE__PROCESS__WORKERS
              valueFrom:
                resourceFieldRef: {resource: requests.cpu}
          ports:
            - {name: http, containerPort: 9999}
            - {name: resp, containerPort: 9379}
            - {name: admin, containerPort: 2112}
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # No CPU limit: invalidations wait for a throttled frontend's near cache.
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          # No subPath: such mounts do not receive updates of a secret.
          volumeMounts:
            - {name: tls, mountPath: /etc/gcache/tls, readOnly: true}
            - {name: tokens, mountPath: /etc/gcache/tokens, readOnly: true}
      volumes:
        # Mode 288 is 0440.
        - name: tls
          secret: {secretName: gcache-frontend-tls, defaultMode: 288}
        - name: tokens
          secret: {secretName: gcache-tokens, defaultMode: 288}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: gcache-frontend
  labels: &labels
    app.kubernetes.io/name: gcache
    app.kubernetes.io/component: frontend
spec:
  maxUnavailable: 1
  # An unready frontend serves nothing and has no state, so it must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: *labels
