# Three nodes with volumes. See docs/operating/kubernetes.md.
#     deploy/new-secrets deploy/statefulset && kubectl apply -k deploy/statefulset
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - statefulset.yaml
  - services.yaml
  - disruption-budget.yaml

# No image is published. Build deploy/Containerfile, and set your registry and tag here.
images:
  - name: rumormill
    newName: localhost/rumormill
    newTag: dev

# The Secret's name ends in a hash of its content, so applying a changed file restarts the Pods one at a time.
secretGenerator:
  - name: rumormill
    files:
      - secrets/secret
      - secrets/tokens
      - secrets/admin-token

labels:
  - pairs:
      app.kubernetes.io/name: rumormill
    includeSelectors: true
