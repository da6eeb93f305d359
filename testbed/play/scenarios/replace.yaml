about: a node is lost permanently, and a new machine takes its place
nodes: 3
steps:
  - deploy: 6
    then: 6 pods
  - wipe: n1
    then: {one leader: 10s, 6 pods: 30s, answers: 30s}
  - run: moot remove n1
  - start: n1
    then: same content
  - run: kubectl rollout restart deployment/web && kubectl rollout status deployment/web --timeout=3m
    text: a new version is rolled out over all nodes
    then: 6 pods
