# One region on Kubernetes 1.29 or newer: a PostgreSQL server and its sidecar in one pod. Each region has a
# Kubernetes cluster, or a namespace, of its own: apply this file there with the region's name at "region:", and
# the same in all other places. docs/guides/kubernetes.md explains it.
#
#   kubectl create secret generic postgres --from-literal=password=…      the superuser's
#   kubectl apply -f region.yaml
#   kubectl exec quorate-0 -- paxosctl status
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
data:
  region.yaml: |
    cluster: main
    region: r1
    data_dir: /var/lib/quorate/data
    postgres:
      dsn: postgres://postgres@127.0.0.1/app
    listen:
      peer: 0.0.0.0:7460
      probes: 0.0.0.0:7466
      postgres: 0.0.0.0:7464
      postgres_read: 0.0.0.0:7465
    # Where the other regions reach each Service "quorate-peers". Add certificates: section tls, from a Secret.
    regions:
      - {name: r1, peer: "r1.example.com:7460"}
      - {name: r2, peer: "r2.example.com:7460"}
      - {name: r3, peer: "r3.example.com:7460"}
---
# For applications in this region, whichever region leads. The pod is not ready while its server is down, but the
# sidecar still takes sessions to the leader; when it cannot, it refuses them.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: postgres, port: 5432, targetPort: 7464}
    - {name: postgres-read, port: 5433, targetPort: 7465}
---
# For the sidecars of the other regions, also before this one is ready. Without TLS, anyone who reaches this port can read
# and change everything. Add section tls above before you publish it with type LoadBalancer.
apiVersion: v1
kind: Service
metadata:
  name: quorate-peers
spec:
  type: ClusterIP
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: peer, port: 7460}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate
  replicas: 1 # a region is one server: more regions are more safety
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels: {app: quorate}
    spec:
      terminationGracePeriodSeconds: 120
      securityContext:
        fsGroup: 999 # postgres, in the image
      # Neither is an init container: the sidecar must vote while the server recovers, or cannot start.
      containers:
        - name: quorate
          image: quorate:18
          ports:
            - {containerPort: 7460}
            - {containerPort: 7464}
            - {containerPort: 7465}
          readinessProbe:
            httpGet: {path: /healthz, port: 7466}
          livenessProbe:
            httpGet: {path: /healthz, port: 7466}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts:
            - {name: configuration, mountPath: /etc/quorate}
            - {name: log, mountPath: /var/lib/quorate}
        - name: postgres
          image: postgres:18
          args: [-c, wal_level=logical, -c, shared_preload_libraries=plpgsql]
          env:
            - {name: POSTGRES_DB, value: app}
            - {name: PGDATA, value: /var/lib/postgresql/data/server} # a new major version needs a new directory
            - name: POSTGRES_PASSWORD
              valueFrom:
                secretKeyRef: {name: postgres, key: password}
          lifecycle:
            preStop: # stop after the sidecar, which hands leadership over while the server still answers
              exec:
                command: [timeout, "60", bash, -c, "while (: </dev/tcp/127.0.0.1/7460) 2>/dev/null; do sleep 0.2; done"]
          volumeMounts:
            - {name: server, mountPath: /var/lib/postgresql/data}
            - {name: memory, mountPath: /dev/shm}
      volumes:
        - name: configuration
          configMap: {name: quorate}
        - name: memory
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata: {name: server}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Gi}}
    - metadata: {name: log}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
