about: one in five packets of the leader gets lost, and the cluster keeps accepting changes
nodes: 3
steps:
  - deploy: 6
    then: 6 pods
  - lose: leader
  - run: kubectl scale deployment/web --replicas=8
    on: last
    then: 8 pods
  - heal:
    then: {same content: 1m, 8 pods: 1m, answers: 1m}
    stays: {8 pods: 10s}
