# Three nodes, for Kubernetes 1.31 or later. Needs your image, and the secret raftq-tls: see docs/service.md.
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
      initContainers:
        # A node refuses a key that its group can read, as those of a secret are; and its commands get to see no other's.
        - name: certificates
          image: &image raftq:0.1.0
          command:
            - sh
            - -ec
            - |
              id=${POD##*-}
              install -m 600 /secret/ca.crt /tls/ca.crt
              install -m 600 "/secret/$id.crt" /tls/node.crt
              install -m 600 "/secret/$id.key" /tls/node.key
          env:
            - &pod {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: tls, mountPath: /tls}
      containers:
        - name: raftq
          image: *image
          command:
            - sh
            - -ec
            - |
              id=${POD##*-}
              seeds=`echo "$PEERS" | sed 's/[0-9]*=//g'`
              set -- --join "$seeds" --advertise "$POD.raftq:7101"
              if [ "$REPLACE" = "$id" ]; then
                set -- "$@" --replace
              else
                case ",$PEERS" in *",$id="*) set -- --peers "$PEERS" ;; esac
              fi
              exec raftq node --config /etc/raftq/raftq.toml --id "$id" "$@"
          env:
            - *pod
            - {name: PEERS, valueFrom: {configMapKeyRef: {name: raftq, key: PEERS}}}
            - {name: REPLACE, valueFrom: {configMapKeyRef: {name: raftq, key: REPLACE}}}
            # For kubectl exec.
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
          securityContext: *restricted
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/raftq, readOnly: true}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - {name: config, configMap: {name: raftq}}
        - {name: secret, secret: {secretName: raftq-tls}}
        - {name: tls, emptyDir: {medium: Memory}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
