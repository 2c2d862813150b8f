apiVersion: v1
kind: Service
metadata:
  name: rumormill-redis
spec:
  ports:
    - name: redis
      port: 6379
    - name: sentinel
      port: 26379
      targetPort: sentinel
