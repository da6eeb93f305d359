about: a leader can send but no longer receives, and then recovers
steps:
  - deploy: 6
    then: 6 pods
  - deafen: all > leader
    stays: {6 pods: 20s}
  - heal:
    then: {same content: 1m, answers: 30s}
