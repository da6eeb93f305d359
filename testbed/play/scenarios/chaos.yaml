# The scenario that make chaos runs.
about: a cluster survives the loss of its leader, of most of its nodes, and of a network link
steps:
  - deploy: 6
    then: 6 pods
  - wait: 5s

  - crash: leader
    then: [one leader, 6 pods, answers]
  - wait: 5s
  - crash: half
    text: power fails at NODES at the same moment
    then: [one leader, 6 pods, answers]
  - wait: 5s
  - crash: all but one
    optional: true # with three nodes, only one is left already
    text: power fails at NODES, and one node is left
    then: [one leader, 6 pods, answers]
  - run: kubectl scale deployment/web --replicas=10
    then: 10 pods
  - wait: 5s

  - start: off
    then: same content
  - run: kubectl rollout restart deployment/web && kubectl rollout status deployment/web --timeout=3m
    text: a new version is rolled out over all nodes
    then: 10 pods
  - wait: 5s

  - cut: half
    then: [one leader, 10 pods, answers]
  - run: |-
      kubectl patch configmap greeting -p '{"data": {"text": "from the first node"}}'
    on: first
  - run: |-
      kubectl patch configmap greeting -p '{"data": {"text": "from the last node"}}'
    on: last
  - wait: 5s

  - heal:
    then: same content
  - run: kubectl get configmap greeting -o jsonpath={.data.text}
    text: the newer greeting is there
    says: from the last node
  - run: moot conflicts
    text: moot conflicts lists the other
    says: from the first node
  - wait: 5s
