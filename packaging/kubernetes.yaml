# A three-node cluster without TLS or authentication. See docs/deployment/kubernetes.md.

# Gives each pod a stable DNS name.
apiVersion: v1
kind: Service
metadata:
  name: strandline
spec:
  clusterIP: None
  # The nodes must find each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: strandline
  ports:
    - {name: kafka, port: 9092}
    - {name: controller, port: 9093}
    - {name: http, port: 9404}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: strandline
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: strandline
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: strandline
spec:
  serviceName: strandline
  # Must match KAFKA_CONTROLLER_QUORUM_VOTERS.
  replicas: 3
  # No pod is ready without a quorum, so an ordered startup would deadlock.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: strandline
  template:
    metadata:
      labels:
        app.kubernetes.io/name: strandline
    spec:
      automountServiceAccountToken: false
      # Otherwise, a Service named "kafka" adds variables such as KAFKA_PORT, which look like broker settings.
      enableServiceLinks: false
      # A node hands over its partitions and flushes its logs before it exits.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        # The default policy changes the mode of every log file at each start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: strandline
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: strandline
      containers:
        - name: strandline
          # Replace this with your build of packaging/Dockerfile.
          image: registry.example/strandline:1
          command: [strandline, serve, --from-env, --http, "0.0.0.0:9404"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN
              value: strandline.$(POD_NAMESPACE).svc.cluster.local
            # Give each cluster its own ID before its first start.
            - name: CLUSTER_ID
              value: c3RyYW5kbGluZS1wb2RzMQ
            - name: KAFKA_NODE_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: KAFKA_PROCESS_ROLES
              value: broker,controller
            - name: KAFKA_CONTROLLER_QUORUM_VOTERS
              value: 0@strandline-0.$(DOMAIN):9093,1@strandline-1.$(DOMAIN):9093,2@strandline-2.$(DOMAIN):9093
            - name: KAFKA_CONTROLLER_LISTENER_NAMES
              value: CONTROLLER
            - name: KAFKA_LISTENERS
              value: PLAINTEXT://:9092,CONTROLLER://:9093
            - name: KAFKA_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(POD_NAME).$(DOMAIN):9092
            - name: KAFKA_LOG_DIRS
              value: /var/lib/kafka/data
            # The other pods may need minutes to attach their volumes and pull the image.
            - name: KAFKA_INITIAL_BROKER_REGISTRATION_TIMEOUT_MS
              value: "600000"
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: controller, containerPort: 9093}
            - {name: http, containerPort: 9404}
          # Allows ten minutes for recovery after a crash.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Holds back rolling updates and evictions until this node has rejoined its ISRs.
          readinessProbe:
            httpGet: {path: /readyz/in-sync, port: http}
            # Lets DNS caches learn this pod's new address before the next pod stops.
            initialDelaySeconds: 30
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
