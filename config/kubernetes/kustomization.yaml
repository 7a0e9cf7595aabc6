# A gcache cluster of three nodes and three frontends. docs/kubernetes.md creates the secrets that it needs, and an
# overlay that sets the namespace, image and cluster name.
#
# Do not set namePrefix or nameSuffix: the seeds in node.env and frontend.env contain the resources' names.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - node.yaml
  - frontend.yaml
# A generated name contains a hash of the settings, so changing one starts a rolling restart.
configMapGenerator:
  - name: gcache
    envs: [common.env]
  - name: gcache-node
    envs: [node.env]
  - name: gcache-frontend
    envs: [frontend.env]
