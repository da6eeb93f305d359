# Runs the sample's controllers on Moot's leader, in place of the Deployment of deploy.yaml:
#   kubectl -n kube-system delete deployment cloud-controller-manager
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cloud-controller-manager:moot-status
rules:
  - {nonResourceURLs: [/moot/status], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cloud-controller-manager:moot-status
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "cloud-controller-manager:moot-status"}
subjects:
  - {kind: ServiceAccount, name: cloud-controller-manager, namespace: kube-system}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: cloud-controller-manager
  namespace: kube-system
spec:
  selector:
    matchLabels: {app: cloud-controller-manager, runs: on-leader}
  template:
    metadata:
      labels: {app: cloud-controller-manager, runs: on-leader}
    spec:
      serviceAccountName: cloud-controller-manager
      priorityClassName: system-cluster-critical
      hostNetwork: true
      dnsPolicy: Default
      tolerations: [{operator: Exists}] # any node may lead
      containers:
        - name: manager
          image: moot.example/cloud-controller-manager:v1
          imagePullPolicy: IfNotPresent
          args:
            - --cloud-provider=sample
            - --cloud-config=/etc/cloud/cloud.yaml
            - --cluster-cidr=10.42.0.0/16
            - --moot-node=$(NODE)
            - --leader-elect=false
            - --secure-port=0
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          securityContext: {runAsNonRoot: true, runAsUser: 65534, allowPrivilegeEscalation: false, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: config, mountPath: /etc/cloud, readOnly: true}
      volumes:
        - name: config
          configMap: {name: cloud-config}
