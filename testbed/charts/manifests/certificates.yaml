apiVersion: cert-manager.io/v1
kind: ClusterIssuer
metadata:
  name: self
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: root
  namespace: cert-manager
spec:
  isCA: true
  commonName: root
  secretName: root
  issuerRef: {name: self, kind: ClusterIssuer}
---
apiVersion: cert-manager.io/v1
kind: ClusterIssuer
metadata:
  name: root
spec:
  ca: {secretName: root}
---
# Renewed 30 seconds after each issue: the shortest that is allowed.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: short
  namespace: cert-manager
spec:
  commonName: short
  duration: 1h
  renewBefore: 59m30s
  secretName: short
  issuerRef: {name: root, kind: ClusterIssuer}
---
# The certificate for the Prometheus operator's admission webhook.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: admission-webhook
  namespace: default
spec:
  commonName: prometheus-operator-admission-webhook
  dnsNames:
    - prometheus-operator-admission-webhook.default.svc
  secretName: admission-webhook-certs
  issuerRef: {name: root, kind: ClusterIssuer}
