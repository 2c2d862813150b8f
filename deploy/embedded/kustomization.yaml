# A program that embeds rumormill-cluster, without volumes. See docs/operating/kubernetes.md.
#     deploy/new-secrets deploy/embedded && kubectl apply -k deploy/embedded
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - deployment.yaml
  - services.yaml
  - disruption-budget.yaml

# No image is published. Build the Containerfile in this folder or your own, and set your registry and tag here.
images:
  - name: notes
    newName: localhost/notes
    newTag: dev

secretGenerator:
  - name: notes
    files:
      - secrets/secret

labels:
  - pairs:
      app.kubernetes.io/name: notes
    includeSelectors: true
