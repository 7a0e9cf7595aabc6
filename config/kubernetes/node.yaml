# The cache nodes.
apiVersion: v1
kind: Service
metadata:
  name: gcache-node
  labels: &labels
    app.kubernetes.io/name: gcache
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - {name: grpc, port: 8001, targetPort: grpc}
    - {name: raft, port: 7000, targetPort: raft}
    - {name: admin, port: 2112, targetPort: admin}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: gcache-node
  labels: &labels
    app.kubernetes.io/name: gcache
    app.kubernetes.io/component: node
spec:
  serviceName: gcache-node
  replicas: 3
  # A node cannot become ready alone, so OrderedReady would never start the second pod.
  podManagementPolicy: Parallel
  # Time for a restarted node to get its partitions back before the next one stops.
  minReadySeconds: 15
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      # node.leave_timeout (90 s) plus process.shutdown_grace (10 s), with a margin.
      terminationGracePeriodSeconds: 120
      # The variables for a Service named gcache or gcache-* would share the prefix of gcache's own.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Volumes and secret files belong to root. This group gives the process access to them.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        # Soft constraints: if a node with a new volume takes the zone of a stopped node, a hard one would keep the
        # stopped node, whose volume is in that zone, from ever starting.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
      containers:
        - name: gcache
          image: gcache
          args: [node]
          envFrom:
            - configMapRef: {name: gcache}
            - configMapRef: {name: gcache-node}
          env:
            # The address, because DNS caches keep a restarted pod's previous address under its name.
            - name: GCACHE__PROCESS__ADVERTISE_HOST
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            # Kubernetes 1.35 and later copy this label from the pod's Node. Without it, the zone is "default".
            - name: GCACHE__PROCESS__ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            # Without a CPU limit, the default is one worker for each core of the machine.
            - name: GCACHE__PROCESS__WORKERS
              valueFrom:
                resourceFieldRef: {resource: requests.cpu}
            - name: GCACHE__ORIGIN__URL
              valueFrom:
                secretKeyRef: {name: gcache-origin, key: url}
          ports:
            - {name: grpc, containerPort: 8001}
            - {name: raft, containerPort: 7000}
            - {name: admin, containerPort: 2112}
          # Not /startedz: a node may wait indefinitely for its peers, and restarting it would not help.
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # No CPU limit: throttling delays Raft heartbeats and lease renewals.
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          # No subPath: such mounts do not receive updates of a secret.
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tls, mountPath: /etc/gcache/tls, readOnly: true}
            - {name: origin, mountPath: /etc/gcache/origin, readOnly: true}
      volumes:
        # Mode 288 is 0440.
        - name: tls
          secret: {secretName: gcache-node-tls, defaultMode: 288}
        - name: origin
          secret: {secretName: gcache-origin, defaultMode: 288}
  # The Raft log. Cached values are never written to disk.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: gcache-node
  labels: &labels
    app.kubernetes.io/name: gcache
    app.kubernetes.io/component: node
spec:
  # Three voters tolerate one failure, however many nodes there are.
  maxUnavailable: 1
  selector:
    matchLabels: *labels
