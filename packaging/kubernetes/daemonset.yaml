# Runs Trunkline on every node and installs its CNI plugin. See docs/guides/kubernetes.md.
#
# Before you apply this file, replace the image name with the one that you built, and create the Secret "trunkline"
# with trunkline.toml and the store's certificates.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: trunkline
  namespace: kube-system
  labels:
    app.kubernetes.io/name: trunkline
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: trunkline
  template:
    metadata:
      labels:
        app.kubernetes.io/name: trunkline
      annotations:
        kubectl.kubernetes.io/default-container: daemon
    spec:
      hostNetwork: true
      # Some runtimes identify a network namespace as /proc/PID/ns/net.
      hostPID: true
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      # Trunkline does not use the Kubernetes API.
      automountServiceAccountToken: false
      enableServiceLinks: false

      initContainers:
        - name: install-cni
          image: trunkline
          # The rename is atomic, so the runtime never starts a partly written plugin.
          command:
            - sh
            - -ec
            - |
              install -m 0755 /usr/lib/trunkline/trunkline-cni /host/cni/.trunkline-cni.new
              mv /host/cni/.trunkline-cni.new /host/cni/trunkline-cni
          securityContext:
            # SELinux prevents other containers from writing to the plugin directory.
            privileged: true
          volumeMounts:
            - { name: cni-plugins, mountPath: /host/cni }

      containers:
        - name: daemon
          image: trunkline
          args: [daemon, --config, /etc/trunkline/trunkline.toml]
          env:
            - name: TRUNKLINE_HOST_NAME
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: TRUNKLINE_ADVERTISE
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
            - name: TRUNKLINE_DOCKER_SOCKET
              value: none
          securityContext:
            # Bidirectional mount propagation requires a privileged container.
            privileged: true
          resources:
            requests: { cpu: 50m, memory: 64Mi }
          readinessProbe:
            exec:
              command: [trunkline, status, --format, json]
            timeoutSeconds: 10
          volumeMounts:
            - { name: config, mountPath: /etc/trunkline, readOnly: true }
            - { name: state, mountPath: /var/lib/trunkline }
            # The namespaces of overlays are mounted here, and must outlive this container.
            - { name: run, mountPath: /run/trunkline, mountPropagation: Bidirectional }
            - { name: pod-namespaces, mountPath: /run/netns, mountPropagation: HostToContainer }
            - { name: iptables-lock, mountPath: /run/xtables.lock }

        - name: dns
          image: trunkline
          args: [dns]
          securityContext:
            runAsUser: 953
            runAsGroup: 953
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: run, mountPath: /run/trunkline, readOnly: true, mountPropagation: HostToContainer }
            - { name: dns-cache, mountPath: /var/lib/trunkline-dns }

      volumes:
        - name: config
          secret: { secretName: trunkline, defaultMode: 0400 }
        - name: cni-plugins
          hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate }
        - name: state
          hostPath: { path: /var/lib/trunkline, type: DirectoryOrCreate }
        - name: run
          hostPath: { path: /run/trunkline, type: DirectoryOrCreate }
        - name: pod-namespaces
          hostPath: { path: /run/netns, type: DirectoryOrCreate }
        - name: iptables-lock
          hostPath: { path: /run/xtables.lock, type: FileOrCreate }
        - name: dns-cache
          emptyDir: {}
