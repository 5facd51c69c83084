# Three voters that store the queue and two workers that run commands, for Kubernetes 1.31 or later.
# Needs your image (in two places) and the secrets raftq-tls and raftq-worker: see docs/containers.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: raftq
data:
  # The founders, by name: the address of a pod changes. Leave this as it is when you add replicas; they join.
  PEERS: 1=raftq-1.raftq:7101,2=raftq-2.raftq:7101,3=raftq-3.raftq:7101
  # The id of a node whose volume is lost, until it is back.
  REPLACE: ""
  raftq.toml: |
    listen = "0.0.0.0:7101"
    data = "/data/node"
    tls = "/tls"
    command-dir = "/work"
    grace = "30s"
  worker.toml: |
    commands = true
    addrs = ["raftq-1.raftq:7101", "raftq-2.raftq:7101", "raftq-3.raftq:7101"]
    # With a data directory, a worker is named after its pod.
    data = "/data/worker"
    command-dir = "/work"
    slots = 4
    # What jobs can ask for with --need mem: most of the container's limit.
    resource = ["mem=auto"]
    # A command that outlasts this when its pod is deleted restarts on another worker. This time
    # includes its --kill-after.
    grace = "30s"
  # Starts the node of the pod $POD. The arguments are further flags.
  start.sh: |
    id=${POD##*-}
    service=${POD%-*}
    # Links, not copies and not subPath mounts: only links follow updates of the secret.
    ln -sf /secret/ca.crt /tls/ca.crt
    ln -sf "/secret/$id.crt" /tls/node.crt
    ln -sf "/secret/$id.key" /tls/node.key
    # The HTTP API rejects host names that it does not know.
    for name in "$service" "$POD.$service"; do
      for suffix in "" ".$NAMESPACE" ".$NAMESPACE.svc" ".$NAMESPACE.svc.cluster.local"; do
        set -- --ui-host "$name$suffix" "$@"
      done
    done
    seeds=$(echo "$PEERS" | sed 's/[0-9]*=//g')
    if [ "$REPLACE" = "$id" ]; then
      set -- --join "$seeds" --advertise "$POD.$service:7101" --replace "$@"
    else
      case ",$PEERS" in
        *",$id="*) set -- --peers "$PEERS" "$@" ;;
        *) set -- --join "$seeds" --advertise "$POD.$service:7101" "$@" ;;
      esac
    fi
    # Port forwarding and sidecars connect from inside the pod, often as root or as the node's user.
    exec raftq node --config /etc/raftq/raftq.toml --require-token --id "$id" "$@"
---
apiVersion: v1
kind: Service
metadata:
  name: raftq
  labels: {app.kubernetes.io/name: raftq}
spec:
  clusterIP: None
  # A pod is ready once there is a leader, and there is none until pods find each other.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: raftq}
  ports:
    - {name: raftq, port: 7101}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftq
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: raftq}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftq
spec:
  serviceName: raftq
  # Before lowering it: raftq cluster remove ID. A pod that just goes away is a lost node.
  replicas: 3
  # Pod raftq-N is node N.
  ordinals: {start: 1}
  # In order, the second pod would wait for the first, which waits for a majority. Updates still go one by one.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: raftq}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raftq}
    spec:
      # Above `grace`.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          # Two nodes on one machine fail together.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: raftq}
      containers:
        - name: raftq
          image: raftq:0.8.0
          # No commands here: when one process of a container runs out of memory, Kubernetes kills them all.
          command: [sh, -e, /etc/raftq/start.sh, --slots, "0"]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: PEERS, valueFrom: {configMapKeyRef: {name: raftq, key: PEERS}}}
            - {name: REPLACE, valueFrom: {configMapKeyRef: {name: raftq, key: REPLACE}}}
            # For kubectl exec and hooks.
            - {name: RAFTQ_CA, value: /tls/ca.crt}
            - {name: RAFTQ_CERT, value: /tls/node.crt}
          ports:
            - {name: raftq, containerPort: 7101}
          # The port opens when the disk is read: up to half an hour.
          startupProbe:
            httpGet: {path: /healthz, port: raftq}
            periodSeconds: 2
            failureThreshold: 900
          # Never /readyz: restarting nodes that have no leader helps nobody.
          livenessProbe:
            httpGet: {path: /healthz, port: raftq}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 4
          readinessProbe:
            httpGet: {path: /readyz, port: raftq}
            periodSeconds: 2
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/raftq, readOnly: true}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: tls, mountPath: /tls}
      volumes:
        - {name: config, configMap: {name: raftq}}
        # Root owns the files, and the node reads them through fsGroup. It rejects a key that everyone can read.
        - {name: secret, secret: {secretName: raftq-tls, defaultMode: 0440}}
        - {name: tls, emptyDir: {medium: Memory}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
# Workers are not members of the cluster, so they can be added and removed freely. A command that runs out of
# memory kills one worker and the other commands on it, but neither the quorum nor submits depend on workers.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: raftq-worker
spec:
  replicas: 2
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: raftq-worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raftq-worker}
    spec:
      # Above `grace`.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        # No probes: a worker has no port, and `raftq health` cannot start while a command leaks processes.
        - name: raftq
          image: raftq:0.8.0
          command: [raftq, worker, --config, /etc/raftq/worker.toml]
          env:
            - {name: RAFTQ_CA, value: /secret/ca.crt}
            - {name: RAFTQ_TOKEN_FILE, value: /secret/token}
          resources:
            # What the commands need.
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/raftq, readOnly: true}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - {name: config, configMap: {name: raftq}}
        - {name: secret, secret: {secretName: raftq-worker, defaultMode: 0440}}
        # It outlives a killed container, whose jobs then restart without waiting for their leases.
        - {name: data, emptyDir: {}}
