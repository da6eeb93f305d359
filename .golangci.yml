version: "2"
run:
  timeout: 30m
linters:
  default: none
  enable:
    - depguard
    - errcheck
    - errorlint
    - forbidigo
    - gochecknoinits
    - govet
    - ineffassign
    - misspell
    - modernize
    - nolintlint
    - staticcheck
    - unparam
    - unused
    - usetesting
  settings:
    depguard:
      rules:
        ebpf:
          files: ["!**/ebpf/**"]
          deny:
            - pkg: github.com/cilium/ebpf
              desc: only the ebpf room talks to the kernel's eBPF
        containerd:
          files: ["!**/node/runtime/**", "!**/node/shim/**"]
          deny:
            - pkg: github.com/containerd/containerd
              desc: only node/runtime and the shim talk to containerd
        membership:
          files: ["!**/gossip/*.go"]
          deny:
            - pkg: github.com/hashicorp/serf
              desc: only gossip holds the membership
            - pkg: github.com/hashicorp/memberlist
              desc: only gossip holds the membership
        pure:
          files: ["**/gossip/crdt/**", "**/gossip/store/**"]
          deny:
            - pkg: k8s.io/kubernetes
              desc: the store builds and tests in seconds
    forbidigo:
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait on a condition
        - pattern: ^fmt\.Print(f|ln)?$
          msg: only commands print
    nolintlint:
      require-explanation: true
      require-specific: true
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
  exclusions:
    rules:
      - path: ^(cmd/|testbed/web/|testbed/bench/|testbed/e2e/main_test.go)
        linters: [forbidigo]
formatters:
  enable: [gofmt]
