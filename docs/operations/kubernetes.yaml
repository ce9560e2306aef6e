# Three nodes that keep their state. README.md says how to start them.
apiVersion: v1
kind: Service
metadata:
  name: orbit # for clients, and for nodes that join
spec:
  selector: { app: orbit }
  ports:
    - { name: grpc, port: 50051 }
---
apiVersion: v1
kind: Service
metadata:
  name: orbit-nodes # gives each node a name of its own, such as orbit-0.orbit-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes need each other to become ready
  selector: { app: orbit }
  ports:
    - { name: grpc, port: 50051 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orbit
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: orbit }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orbit
spec:
  serviceName: orbit-nodes
  replicas: 3
  podManagementPolicy: Parallel # after a loss of all nodes, none is ready before a majority is back
  selector:
    matchLabels: { app: orbit }
  template:
    metadata:
      labels: { app: orbit }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8080"
    spec:
      terminationGracePeriodSeconds: 60 # a node finishes its calls first
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        # Otherwise each restart opens the key files to the group, and the node refuses them.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: orbit }
      containers:
        - name: node
          image: orbit-lite # yours, with your actors
          # The first node founds the cluster, unless there is one to join. The others wait for the invitation.
          command: ["/bin/sh", "-c"]
          args:
            - |
              if [ "$POD_NAME" = orbit-0 ] && [ -z "$INVITATION" ]; then
                exec orbit-lite serve --new-cluster
              fi
              exec orbit-lite serve --join "${INVITATION:+$INVITATION@}orbit:50051"
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: ORBIT_ADVERTISE
              value: $(POD_NAME).orbit-nodes
            - name: INVITATION
              valueFrom:
                secretKeyRef: { name: orbit-invitation, key: token, optional: true }
            - name: ORBIT_HTTP_BIND # for Prometheus; it shows the cluster, and changes nothing
              value: 0.0.0.0
            - name: ORBIT_HTTP_PORT
              value: "8080"
          ports:
            - { name: grpc, containerPort: 50051 }
            - { name: http, containerPort: 8080 }
          startupProbe:
            grpc: { port: 50051, service: liveness }
            failureThreshold: 60
            periodSeconds: 2
          readinessProbe:
            grpc: { port: 50051, service: readiness }
            periodSeconds: 5
          livenessProbe:
            grpc: { port: 50051, service: liveness }
          resources:
            requests: { cpu: 500m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/orbit }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
