image: moot.example/web:v1
replicas: 2
# The values that upgrades change.
word: first
# A hook that fails makes the whole upgrade fail.
hookStatus: 0
keepers: 2
