about: packets to and from the leader take 50 ms longer, and the cluster keeps accepting changes
nodes: 3
steps:
  - deploy: 6
    then: 6 pods
  - delay: leader
    by: 50ms
    then: {one leader: 30s, answers: 30s}
  - run: kubectl scale deployment/web --replicas=8
    on: last
    then: 8 pods
  - heal:
    then: {same content: 1m, answers: 30s}
    stays: {8 pods: 10s}
