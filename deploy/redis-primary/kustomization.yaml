# The three nodes of ../statefulset with a port for Sentinel clients. See docs/operating/kubernetes.md.
#     deploy/new-secrets deploy/statefulset && kubectl apply -k deploy/redis-primary
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - ../statefulset

patches:
  - path: statefulset.yaml
  - path: service.yaml
