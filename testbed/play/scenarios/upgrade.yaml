about: nodes are upgraded one by one, and older and newer ones work side by side
nodes: 3
version: 2219adc
steps:
  - deploy: 6
    then: 6 pods
  - upgrade: n1
    then: same content
    stays: {same pods: 10s}
  - run: kubectl scale deployment/web --replicas=8
    on: last
    text: a node of the older version accepts a change
    then: 8 pods
  - crash: leader
    then: {one leader: 15s, 8 pods: 1m, answers: 30s}
  - start: off
    then: same content
  - run: kubectl rollout restart deployment/web && kubectl rollout status deployment/web --timeout=3m
    text: a new version of the service is rolled out over all nodes
    then: 8 pods
  - upgrade: n2 n3
    then: same content
    stays: {same pods: 10s}
