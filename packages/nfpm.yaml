# nfpm's configuration for the .deb and the .rpm. packages/build sets the variables.
name: moot
version: ${VERSION}
version_schema: none
arch: ${ARCH}
license: Apache-2.0
homepage: https://github.com/mootkube/moot
maintainer: The Moot project <https://github.com/mootkube/moot>
section: admin
description: |-
  Kubernetes without masters
  Every node is equal and runs the full stack: the API, the controllers, the store
  and the container runtime. kubectl, Helm and operators work unmodified against
  any node, and any node that is left keeps the cluster going.
contents:
  - {src: "${TREE}", dst: /usr, type: tree, expand: true}
  - {dst: /etc/moot, type: dir, file_info: {mode: 0700}} # its files may contain tokens
scripts:
  postinstall: packages/postinstall
  preremove: packages/preremove
  postremove: packages/postremove
overrides:
  deb:
    depends: [runc, nftables, mount, kmod]
    recommends: [ca-certificates, conntrack, iptables, apparmor]
  rpm:
    depends: [runc, nftables, util-linux, kmod]
    recommends: [ca-certificates, conntrack-tools, iptables-nft]
deb:
  compression: zstd
rpm:
  compression: zstd
  summary: Kubernetes without masters
  buildhost: localhost
