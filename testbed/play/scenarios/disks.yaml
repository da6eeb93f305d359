about: the leader's disk is full, then a disk is slow, and the cluster keeps accepting changes
nodes: 3
disk: 2Gi
steps:
  - deploy: 6
    then: 6 pods
  - fill: leader
    then: {one leader: 30s}
  - run: kubectl scale deployment/web --replicas=8
    on: leader
  - repair:
    then: {same content: 1m, 8 pods: 2m, answers: 2m}
  - slow: leader
    writes: 20
  - run: kubectl scale deployment/web --replicas=10
    then: 10 pods
  - repair:
    then: {same content: 1m, answers: 30s}
    stays: {10 pods: 10s}
