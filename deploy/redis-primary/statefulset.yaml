apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rumormill
spec:
  template:
    spec:
      containers:
        - name: rumormill
          env:
            # The master's name is the cluster name, which is the namespace.
            - name: RUMORMILL_REDIS_SENTINEL
              value: "[::]:26379"
          ports:
            - name: sentinel
              containerPort: 26379
