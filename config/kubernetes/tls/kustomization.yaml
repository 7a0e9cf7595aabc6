# Makes the frontends' HTTP and Redis protocol ports accept only TLS, with the secret gcache-server-tls.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: gcache-frontend
      spec:
        template:
          spec:
            containers:
              - name: gcache
                env:
                  - {name: GCACHE__FRONTEND__TLS_CERTIFICATE, value: /etc/gcache/server/tls.crt}
                  - {name: GCACHE__FRONTEND__TLS_KEY, value: /etc/gcache/server/tls.key}
                volumeMounts:
                  - {name: server, mountPath: /etc/gcache/server, readOnly: true}
            volumes:
              # Mode 288 is 0440.
              - name: server
                secret: {secretName: gcache-server-tls, defaultMode: 288}
  # A service mesh or an ingress controller would otherwise use plain HTTP.
  - patch: |
      apiVersion: v1
      kind: Service
      metadata:
        name: gcache
      spec:
        ports:
          - {port: 9999, appProtocol: https}
