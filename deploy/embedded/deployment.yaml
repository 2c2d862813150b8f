apiVersion: apps/v1
kind: Deployment
metadata:
  name: notes
spec:
  replicas: 3
  # The data is only in memory, so an old Pod stops only after a new one has caught up.
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  minReadySeconds: 5
  template:
    spec:
      # Longer than the program's shutdown, which takes at most 25 s.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: notes
      containers:
        - name: notes
          image: notes
          env:
            # [::] includes IPv4. The program takes the second address on a machine without IPv6.
            - name: ADDRESS
              value: "[::]:8080,0.0.0.0:8080"
            # `Node::from_env` reads the other variables. The node's name is its host name, which is the Pod's name.
            - name: RUMORMILL_JOIN
              value: notes-peers:7117
            # Both address families, so that the Pod works in IPv4, IPv6 and dual-stack clusters.
            - name: RUMORMILL_LISTEN
              value: "0.0.0.0:7117,[::]:7117"
            # Pod addresses are reused, so a node may dial one that now belongs to another installation.
            - name: RUMORMILL_CLUSTER_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Evicts Pods that were killed before they could leave.
            - name: RUMORMILL_FORGET_AFTER
              value: 5m
            - name: RUMORMILL_SECRET_FILE
              value: /etc/rumormill/secret
            - name: RUMORMILL_MAX_MEMORY
              value: 128MiB
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
            limits:
              # 1.25 times RUMORMILL_MAX_MEMORY, plus 32 MiB and what the rest of the program needs.
              memory: 256Mi
          ports:
            - name: peers
              containerPort: 7117
              protocol: UDP
            - name: http
              containerPort: 8080
          # No liveness probe: the program exits when its node fails.
          readinessProbe:
            httpGet:
              path: /ready
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: secrets
              mountPath: /etc/rumormill
              readOnly: true
      volumes:
        - name: secrets
          secret:
            secretName: notes
            defaultMode: 0440
