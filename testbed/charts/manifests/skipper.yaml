# Skipper behind a LoadBalancer Service. The official chart is only for AWS, and uses
# PodSecurityPolicies, which Kubernetes has removed.
apiVersion: v1
kind: Namespace
metadata: {name: skipper}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: skipper, namespace: skipper}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: skipper}
rules:
- {apiGroups: [""], resources: [services, endpoints, secrets], verbs: [get, list]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list]}
- {apiGroups: [networking.k8s.io], resources: [ingresses], verbs: [get, list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: skipper}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: skipper}
subjects: [{kind: ServiceAccount, name: skipper, namespace: skipper}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: skipper, namespace: skipper}
spec:
  replicas: 2
  selector: {matchLabels: {app: skipper}}
  template:
    metadata: {labels: {app: skipper}}
    spec:
      serviceAccountName: skipper
      containers:
      - name: skipper
        image: ghcr.io/zalando/skipper:v0.22.104
        args:
        - -kubernetes
        - -kubernetes-in-cluster
        - -kubernetes-enable-tls
        - -enable-kubernetes-endpointslices
        - -kubernetes-path-mode=path-prefix
        - -address=:8443
        - -insecure-address=:8080
        - -wait-first-route-load
        - -wait-for-healthcheck-interval=2s
        - -kubernetes-force-service # Services drop a dead node's pods sooner than the API does
        ports: [{name: http, containerPort: 8080}, {name: https, containerPort: 8443}]
        readinessProbe: {httpGet: {path: /kube-system/healthz, port: http}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: skipper, namespace: skipper}
spec:
  type: LoadBalancer
  selector: {app: skipper}
  ports: [{name: http, port: 80, targetPort: http}, {name: https, port: 443, targetPort: https}]
