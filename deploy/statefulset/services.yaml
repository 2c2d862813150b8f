# kustomization.yaml adds the selectors.
apiVersion: v1
kind: Service
metadata:
  name: rumormill-peers
spec:
  clusterIP: None
  # A Pod has to find its peers before it can become ready.
  publishNotReadyAddresses: true
  ports:
    - name: peers
      port: 7117
      targetPort: peers
      protocol: UDP
---
apiVersion: v1
kind: Service
metadata:
  name: rumormill
spec:
  # HTTP reads are local, so a client reads its own writes only on the same Pod.
  sessionAffinity: ClientIP
  ports:
    - name: http
      port: 7118
      targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  name: rumormill-redis
spec:
  # Every Pod leads to the primary, so clients need no affinity.
  ports:
    - name: redis
      port: 6379
      targetPort: redis
