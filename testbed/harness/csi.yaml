# The CSI driver of testbed/csi.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: shared.moot.example}
spec: {attachRequired: true}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: nas.moot.example}
spec: {attachRequired: false}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: testbed-csi, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: testbed-csi}
rules:
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments, volumeattachments/status]
    verbs: [list, watch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: testbed-csi}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: testbed-csi}
subjects: [{kind: ServiceAccount, name: testbed-csi, namespace: kube-system}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: testbed-csi, namespace: kube-system}
spec:
  selector: {matchLabels: {app: testbed-csi}}
  template:
    metadata: {labels: {app: testbed-csi}}
    spec:
      serviceAccountName: testbed-csi
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists}]
      containers:
        - name: driver
          image: moot.example/testbed-csi:v1
          args: [$(NODE), /shared/volumes]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          securityContext: {privileged: true}
          volumeMounts:
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: shared, mountPath: /shared}
      volumes:
        - {name: kubelet, hostPath: {path: /var/lib/kubelet}}
        - {name: shared, hostPath: {path: /mnt/shared}}
