apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rumormill
spec:
  template:
    spec:
      containers:
        # The readiness probe stays at /ready, which waits until a new Pod is a voter. With /ready?redis, the first Pod
        # of a restarted cluster would wait for a majority, and the others for the first Pod.
        - name: rumormill
          env:
            - name: RUMORMILL_REDIS_PRIMARY
              value: majority
            - name: RUMORMILL_REDIS_SCRIPTS
              value: "true"
            # The master's name is the cluster name, which is the namespace.
            - name: RUMORMILL_REDIS_SENTINEL
              value: "[::]:26379"
          ports:
            - name: sentinel
              containerPort: 26379
