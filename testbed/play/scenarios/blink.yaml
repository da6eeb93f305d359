about: no pod moves or restarts when nodes pause for a moment and daemons restart
nodes: 3
steps:
  - deploy: 6
    then: 6 pods
  - pause: follower
  - wait: 1s
  - resume: paused
    then: same content
    stays: {same pods: 20s}
  - stop: leader
    then: one leader
  - start: off
    then: same content
    stays: {same pods: 20s}
  - kill: all
  - start: off
    then: same content
    stays: {same pods: 20s}
