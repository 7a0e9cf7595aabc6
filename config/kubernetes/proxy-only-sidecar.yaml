# A patch that adds `gcache proxy` without a group to an application's Deployment. It needs Kubernetes 1.29.
#
#   kubectl create configmap gcache-proxy --from-file=database-ca.pem
#   kubectl patch deployment app --patch-file proxy-only-sidecar.yaml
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
            # Remove this if the application keeps its connections.
            - --pool
            - --admin-host=0.0.0.0
          ports:
            - {name: gcache-admin, containerPort: 2114}
          # Neither probe depends on the database.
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
          volumeMounts:
            - {name: gcache-proxy, mountPath: /etc/gcache/proxy, readOnly: true}
      volumes:
        - name: gcache-proxy
          configMap: {name: gcache-proxy}
