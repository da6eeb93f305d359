# Typical objects for the upgrade scenario. Those with the label part are never changed.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: words.upgrade.example.org}
spec:
  group: upgrade.example.org
  scope: Namespaced
  names: {kind: Word, plural: words, singular: word}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties:
                letters: {type: array, items: {type: string}}
---
apiVersion: upgrade.example.org/v1
kind: Word
metadata: {name: two, labels: {part: held}}
spec: {letters: [t, w, o]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, labels: {part: held}}
data: {colour: blue, lines: "one\ntwo\n"}
binaryData: {bytes: AAECAwQ=}
---
apiVersion: v1
kind: Secret
metadata: {name: password, labels: {part: held}}
stringData: {password: not a secret}
---
apiVersion: v1
kind: Service
metadata: {name: db, labels: {part: held}}
spec:
  clusterIP: None
  selector: {app: db}
  ports: [{name: http, port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: moot.example/web:v1
          imagePullPolicy: IfNotPresent
          readinessProbe: {httpGet: {path: /readyz, port: 8080}, periodSeconds: 1}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: single}
spec:
  selector: {matchLabels: {app: single}}
  template:
    metadata: {labels: {app: single}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: moot.example/web:v1
          imagePullPolicy: IfNotPresent
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
