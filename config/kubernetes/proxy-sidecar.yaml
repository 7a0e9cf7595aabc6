# A patch that adds `gcache proxy` to an application's Deployment; see docs/kubernetes.md. It needs Kubernetes 1.29.
spec:
  template:
    spec:
      # A sidecar starts before the application's containers, and stops after them.
      initContainers:
        - name: gcache-proxy
          restartPolicy: Always
          image: gcache
          args:
            - proxy
            - --upstream=postgres://db.example.com:5432?sslrootcert=/etc/gcache/proxy/database-ca.pem
            - --group=app
            - --cache=rediss://gcache.gcache.svc:9379
            - --ca=/etc/gcache/proxy/ca.pem
            - --token-file=/etc/gcache/proxy/token
            - --admin-host=0.0.0.0
          ports:
            - {name: gcache-admin, containerPort: 2114}
          # Neither probe depends on gcache or on the database.
          startupProbe:
            httpGet: {path: /readyz, port: gcache-admin}
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /livez, port: gcache-admin}
            periodSeconds: 10
            timeoutSeconds: 5
          # No CPU limit: every query would wait for a throttled proxy.
          resources:
            requests: {cpu: 250m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          # Only this container mounts the token.
          volumeMounts:
            - {name: gcache-token, mountPath: /etc/gcache/proxy, readOnly: true}
      volumes:
        - name: gcache-token
          secret: {secretName: gcache-token}
