apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rumormill
spec:
  replicas: 3
  serviceName: rumormill-peers
  # With Parallel, a rollout would stop a Pod while one with a lower ordinal is down. The first Pod must therefore be
  # able to become ready alone: set RUMORMILL_EXPECT_MEMBERS only with one replica, to "1".
  podManagementPolicy: OrderedReady
  # Lets proxies learn of a restarted Pod before a rollout stops the next one.
  minReadySeconds: 5
  template:
    spec:
      # Longer than the drain (5 s) plus the hand-over (60 s).
      terminationGracePeriodSeconds: 80
      automountServiceAccountToken: false
      # The variables for these Services would start with RUMORMILL_, like the node's options.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        # Preferred instead of required, so that the Pods also start on a single machine.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: rumormill
            - weight: 50
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: rumormill
      containers:
        - name: rumormill
          image: rumormill
          # The node's name is its host name, which is the Pod's name.
          env:
            - name: RUMORMILL_JOIN
              value: rumormill-peers:7117
            # Pod addresses are reused, so a node may dial one that now belongs to another installation.
            - name: RUMORMILL_CLUSTER_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Removes the members that remain after scaling down.
            - name: RUMORMILL_FORGET_AFTER
              value: 5m
            # Both address families, so that the Pod works in IPv4, IPv6 and dual-stack clusters.
            - name: RUMORMILL_LISTEN
              value: "0.0.0.0:7117,[::]:7117"
            # For TCP, [::] includes IPv4.
            - name: RUMORMILL_HTTP
              value: "[::]:7118"
            - name: RUMORMILL_REDIS
              value: "[::]:6379"
            - name: RUMORMILL_SECRET_FILE
              value: /etc/rumormill/secret
            - name: RUMORMILL_TOKENS_FILE
              value: /etc/rumormill/tokens
            # Proxies keep sending requests for a moment after SIGTERM.
            - name: RUMORMILL_DRAIN_SECONDS
              value: "5"
            - name: RUMORMILL_MAX_MEMORY
              value: 256MiB
            # For `kubectl exec POD -- rumormill-net ctl`.
            - name: RUMORMILL_TOKEN
              valueFrom:
                secretKeyRef:
                  name: rumormill
                  key: admin-token
          resources:
            requests:
              cpu: 100m
              memory: 448Mi
            limits:
              # Resident memory can reach 1.25 times RUMORMILL_MAX_MEMORY, plus 32 MiB. Change both together.
              memory: 448Mi
          ports:
            - name: peers
              containerPort: 7117
              protocol: UDP
            - name: http
              containerPort: 7118
            - name: redis
              containerPort: 6379
          # The node answers only after it has loaded its data directory.
          startupProbe:
            httpGet:
              path: /live
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet:
              path: /live
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # /ready waits until a new Pod is a voter. With /ready?redis, the first Pod of a restarted cluster would wait
          # for a majority, and the others for the first Pod.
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
            - name: data
              mountPath: /data
            - name: secrets
              mountPath: /etc/rumormill
              readOnly: true
      volumes:
        - name: secrets
          secret:
            secretName: rumormill
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 2Gi
