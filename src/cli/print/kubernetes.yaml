# Three nodes of kapu @VERSION@ with TLS, for Kubernetes 1.31 or newer with at least three machines.
# Save this file as kapu.yaml, and set `image` to your registry. For the namespace `default`, run:
#
#   kapu certs init certs --nodes kapu.default.svc
#   kubectl create secret generic kapu-tls --from-file certs/node-1
#   kubectl create secret generic kapu-access --from-file certs/access.toml
#   kubectl apply -f kapu.yaml
#
# Make all later changes in this file: the next `kubectl apply` undoes `kubectl scale`, `edit` and `patch`.
#
# All pods share one certificate. Clients of REST, etcd and Kahuna use kapu.default.svc:2070. The command `kapu` and the
# Rust client should name the pods; then they also work while no pod is ready:
#
#   KAPU_ENDPOINTS=kapu-1.kapu-nodes.default.svc:2070,kapu-2.kapu-nodes.default.svc:2070,kapu-3.kapu-nodes.default.svc:2070

# One file for each pod. The first three pods found the cluster. Later pods, and pods with a new volume, join it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kapu
data:
  kapu-1.toml: |
    node_id = 1
    peers = "1=kapu-1.kapu-nodes:2071,2=kapu-2.kapu-nodes:2071,3=kapu-3.kapu-nodes:2071"
  kapu-2.toml: |
    node_id = 2
    peers = "1=kapu-1.kapu-nodes:2071,2=kapu-2.kapu-nodes:2071,3=kapu-3.kapu-nodes:2071"
  kapu-3.toml: |
    node_id = 3
    peers = "1=kapu-1.kapu-nodes:2071,2=kapu-2.kapu-nodes:2071,3=kapu-3.kapu-nodes:2071"
  kapu-4.toml: |
    join = "dns:kapu-nodes:2070"
  kapu-5.toml: |
    join = "dns:kapu-nodes:2070"
---
apiVersion: v1
kind: Service
metadata:
  name: kapu
spec:
  selector: {app.kubernetes.io/name: kapu}
  ports:
    - {name: clients, port: 2070}
---
apiVersion: v1
kind: Service
metadata:
  name: kapu-nodes
spec:
  clusterIP: None
  # The nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kapu}
  ports:
    - {name: clients, port: 2070}
    - {name: peers, port: 2071}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kapu
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: kapu}
  ingress:
    - ports: [{port: 2070}]
    - ports: [{port: 2071}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: kapu}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kapu
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kapu}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kapu
spec:
  serviceName: kapu-nodes
  replicas: 3
  ordinals: {start: 1}
  # No pod becomes ready alone.
  podManagementPolicy: Parallel
  # Before an update stops the next pod, wait until the old address of the last one has expired in the DNS caches.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: kapu}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kapu}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          # To try kapu on one machine, delete `affinity`.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: kapu}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kapu
          image: localhost/kapu:@VERSION@
          args: [serve]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: KAPU_CONFIG, value: "/etc/kapu/pods/$(POD).toml"}
            # For pods with IPv6, replace 0.0.0.0 with [::].
            - {name: KAPU_LISTEN, value: "0.0.0.0:2070"}
            - {name: KAPU_PEER_LISTEN, value: "0.0.0.0:2071"}
            - {name: KAPU_ADVERTISE, value: "$(POD).kapu-nodes.$(NAMESPACE).svc:2070"}
            - {name: KAPU_PEER_ADVERTISE, value: "$(POD).kapu-nodes:2071"}
            # The root of a volume belongs to another user, and may contain lost+found.
            - {name: KAPU_DATA_DIR, value: /var/lib/kapu/data}
            - {name: KAPU_TLS_DIR, value: /etc/kapu/tls}
            - {name: KAPU_ACCESS, value: /etc/kapu/access/access.toml}
            - {name: KAPU_OPEN_PROBES, value: "true"}
            # The memory limit should be four times this value, plus 512 MiB for clients that hang.
            - {name: KAPU_STATE_BYTES_MAX, value: 256MiB}
          ports:
            - {name: clients, containerPort: 2070}
            - {name: peers, containerPort: 2071}
          # The port opens after the node has read its data, or has joined.
          startupProbe:
            httpGet: {path: /livez, port: clients, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: clients, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: clients, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          # No CPU limit: a throttled leader sends its heartbeats late.
          resources:
            requests: {cpu: 500m, memory: 1536Mi}
            limits: {memory: 1536Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/kapu}
            - {name: pods, mountPath: /etc/kapu/pods}
            - {name: tls, mountPath: /etc/kapu/tls}
            - {name: access, mountPath: /etc/kapu/access}
      volumes:
        - {name: pods, configMap: {name: kapu}}
        - {name: tls, secret: {secretName: kapu-tls, defaultMode: 0440}}
        - {name: access, secret: {secretName: kapu-access, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
