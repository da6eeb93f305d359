# Every target is one line in `make help`.
SHELL := /bin/bash
.DEFAULT_GOAL := help

# sudo may hide a Go that is not in its secure_path.
GO ?= $(firstword $(shell command -v go) $(wildcard /usr/local/go/bin/go /usr/lib/go/bin/go /snap/bin/go) go)
export PATH := $(PATH):$(patsubst %/,%,$(dir $(GO))):/usr/sbin:/sbin
export CGO_ENABLED := 0
export GOTOOLCHAIN ?= auto

TOOLS := $(CURDIR)/bin/tools
GOLANGCI_LINT := v2.15.0
NFPM := v2.48.0
CONTAINERD := v2.4.2
TESTBED := bin/testbed

# Packages that build without k8s.io/kubernetes: quick to test, fit for -race.
PURE := ./ebpf/... ./gossip ./gossip/crdt/... ./gossip/term ./gossip/history ./gossip/store/... ./gossip/etcd ./gossip/etcd/difftest/... ./node/join/... ./node/backup/... ./node/pki/... ./node/failover ./gossip/primary ./node/witness ./node/peerimage
FUZZTIME ?= 20s
NODES ?= 3
SIM ?= 3,5,10,50
OBJECTS ?= 1000
HOURS ?= 100
FROM ?= 2219adc 6d2a731 67ad17e
SUITES ?= bookworm trixie
ARCH ?= amd64 arm64

ACCEPT := $(addprefix accept-,up watch keep roam outage majority rebalance asleep cut join chaos failover blink reboot memory offline putback services pool pool-nft cloud machines runtime images drop stall names traces hosts addresses removed rotate stranger consistency together once once-etcd once-two once-more once-rounds upgrade packages)

.PHONY: help root build shim packages deps generate fmt lint test unit e2e race fuzz bench bench-services bench-nodeport sim sim-model sim-once sim-objects sim-hours compare harm conformance charts vm verify-kernels up down demo chaos scenarios \
	accept $(ACCEPT) bin/accept

help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:[^#]*## /\t/' | expand -t 20

# Targets that need root fail early, before a long build.
root:
	@[ "$$(id -u)" = 0 ] || { echo "this needs root: sudo make $(MAKECMDGOALS)" >&2; exit 1; }

# Give bin back to the owner of the clone after sudo, so that later builds work without it.
OWN_BIN = @[ "$$(id -u)" != 0 ] || chown -hR --reference=Makefile bin

deps: ## install missing host packages with the system's package manager
	@testbed/host-packages

build: shim ## build bin/moot and the testbed's binaries
	@mkdir -p bin
	@GO="$(GO)" packages/go-build bin/moot -ldflags '-s -w' ./cmd/moot
	@GO="$(GO)" packages/go-build $(TESTBED) ./cmd/testbed
	@GO="$(GO)" packages/go-build bin/play ./testbed/play
	@GO="$(GO)" packages/go-build bin/testbed-web -trimpath ./testbed/web
	@ln -sfn moot bin/kubectl
	$(OWN_BIN)

shim: ## build the second binary (containerd shim, CNI plugin), which bin/moot embeds
	@GO="$(GO)" node/runtime/embedded/build

$(TOOLS)/nfpm-$(NFPM):
	@mkdir -p $(TOOLS)
	GOBIN=$(TOOLS) $(GO) install github.com/goreleaser/nfpm/v2/cmd/nfpm@$(NFPM)
	@mv $(TOOLS)/nfpm $@

packages: build $(TOOLS)/nfpm-$(NFPM) ## write .deb, .rpm and .tar.gz for ARCH to bin/packages; reproducible with GOFLAGS=-trimpath
	@ARCHES='$(ARCH)' GO='$(GO)' NFPM=$(TOOLS)/nfpm-$(NFPM) packages/build
	$(OWN_BIN)

generate: ## regenerate the committed generated code
	$(GO) generate ./...

fmt: ## format the code
	gofmt -w $$(git ls-files '*.go')

$(TOOLS)/golangci-lint-$(GOLANGCI_LINT):
	@mkdir -p $(TOOLS)
	GOBIN=$(TOOLS) $(GO) install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(GOLANGCI_LINT)
	@mv $(TOOLS)/golangci-lint $@
	$(OWN_BIN)

lint: $(TOOLS)/golangci-lint-$(GOLANGCI_LINT) ## check formatting and run the linters
	@test -z "$$(gofmt -l $$(git ls-files '*.go'))" || { gofmt -l $$(git ls-files '*.go'); exit 1; }
	$< run ./...

test: root deps build unit e2e ## build, then run all tests: unit, storage suite, differential, end to end (root)

# The testbed looks for leaks on the whole machine, so its tests run alone.
unit: shim ## run the tests that need no cluster
	$(GO) test -count=1 -timeout 30m $$($(GO) list ./... | grep -v testbed)
	$(GO) test -count=1 -timeout 30m -p 1 $$($(GO) list ./... | grep testbed | grep -v '/testbed/e2e')

e2e: ## run the end-to-end tests on one node and on three (root)
	$(GO) test -count=1 -timeout 40m -p 1 ./testbed/e2e/...

race: ## test the packages that build without Kubernetes with the race detector (needs a C compiler)
	@command -v $$($(GO) env CC) >/dev/null || { echo "this needs a C compiler: sudo apt install gcc libc6-dev" >&2; exit 1; }
	CGO_ENABLED=1 $(GO) test -race -count=1 -timeout 30m $(PURE)

fuzz: ## run each fuzz target for FUZZTIME
	@for pkg in $$($(GO) list ./gossip/... ./node/join/... ./node/backup/... ./node/pki/... ./node/witness ./node/peerimage); do \
		for target in $$($(GO) test -list '^Fuzz' $$pkg | grep '^Fuzz'); do \
			echo "$$pkg $$target"; \
			$(GO) test -run '^$$' -fuzz "^$$target$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 100x $$pkg || exit 1; \
		done; \
	done

bench: root deps build ## measure one node, the etcd API and the build for docs/BENCHMARKS.md (root)
	@testbed/bench/report

bench-services: ## measure connections and endpoint changes with 1 to 30,000 Services: eBPF, nftables, iptables, direct (root, 30 minutes)
	$(GO) run ./cmd/bench-services

bench-nodeport: ## measure packets per second through a NodePort: eBPF, nftables, iptables (root)
	$(GO) test ./ebpf -run '^$$' -bench NodePort -benchtime 9x

sim: sim-model sim-once ## run the model checks, then simulate clusters of SIM nodes: times, traffic, memory
	MOOT_SIM=$(SIM) $(GO) test -count=1 -timeout 3h -v -run 'TestScale$$' ./gossip/simulate

sim-model: ## model-check the term protocol with 2 to 4 nodes (15 minutes, 3.5 GB of memory)
	MOOT_MODEL=1 $(GO) test -count=1 -timeout 3h -v -run 'Long$$' ./gossip/simulate/model

sim-once: ## model-check the primary component protocol with 2 to 4 nodes (4 minutes, 3 GB of memory)
	MOOT_MODEL=1 $(GO) test -count=1 -timeout 1h -v -run 'Long$$' ./gossip/simulate/once

sim-objects: ## measure the cost of OBJECTS objects of 1 KB (1000,10000 ...) in simulated clusters of SIM nodes
	MOOT_SIM=$(SIM) MOOT_OBJECTS=$(OBJECTS) $(GO) test -count=1 -timeout 3h -v -run 'TestObjects$$' ./gossip/simulate

sim-hours: ## run real members in simulated time: HOURS node-hours of faults, and 50 partitioned clusters (about an hour)
	MOOT_HOURS=$(HOURS) MOOT_SEEDS=50 $(GO) test -count=1 -timeout 24h -v ./gossip/simulate/hours

compare: root deps build ## Moot, upstream Kubernetes and Docker Swarm under the same load and faults (root, 25 minutes and the build of upstream)
	@testbed/compare/run

harm: root deps build ## the harm matrix: Moot under small faults, against upstream's record; HARM=--help (root, up to two hours, resumable)
	@set -f; GO="$(GO)" testbed/compare/run harm $(HARM)

conformance: root build ## run Kubernetes' conformance suite on three nodes (root, an hour)
	testbed/conformance/run

charts: root build ## test Helm, metrics-server, cert-manager and the Prometheus operator under faults (root, 15 minutes plus builds)
	testbed/charts/run

vm: root build ## test a node on stock Debian 12 under QEMU (root, 20 minutes)
	testbed/vm/boot --install

verify-kernels: ## test every eBPF program on the stock kernels of SUITES under QEMU (root, 30 minutes)
	GO="$(GO)" testbed/vm/kernels --install $(SUITES)

bin/accept: build
	@$(GO) build -o $@ ./testbed/accept

accept: root $(ACCEPT) ## run all accept-… targets (root, five hours)

accept-up: up ## make up starts 3 nodes with the demo and equal digests; make down removes them (root)
	@$(TESTBED) exec n2 -- kubectl get nodes,pods -o wide && $(TESTBED) exec n3 -- moot status; \
		held=$$?; $(TESTBED) down && exit $$held

accept-watch: bin/accept ## 5 nodes: a change through n4 is seen by a watch on n1; equal digests (root)
	bin/accept watch

accept-keep: bin/accept ## key rotation under writes; restoring a backup into the running cluster and into a new one (root)
	bin/accept keep

accept-roam: bin/accept ## clients that switch nodes hundreds of times under load miss no change (root)
	bin/accept roam

accept-outage: bin/accept ## 4 of 5 nodes crash, the leader first: the last one serves, and all return (root)
	bin/accept outage

accept-majority: bin/accept ## all but one of 3 or 5 nodes crash at once: the last one takes over (root)
	bin/accept majority

accept-rebalance: bin/accept ## two of three nodes crash and return: the replicas are spread again (root)
	bin/accept rebalance

accept-asleep: bin/accept ## all nodes, then only the leader, pause for a minute: no pod moves when they resume (root)
	bin/accept asleep

accept-cut: bin/accept ## a 2|3 partition for a minute, with edits on both sides: they merge, and conflicts are listed (root)
	bin/accept cut

accept-join: bin/accept ## a new node copies 100,000 objects of 5 KB and serves them (root)
	bin/accept join

accept-chaos: bin/accept ## kills and crashes under write load for MOOT_SOAK, 30m by default (root)
	bin/accept chaos

accept-failover: bin/accept ## time until a dead node's pods run elsewhere, and until the next leader acts (root)
	bin/accept failover

accept-blink: bin/accept ## a one-second pause and daemon restarts move no pod (root)
	bin/accept blink

accept-reboot: bin/accept ## a clean shutdown fails no request, stops pods in order, and they come back (root)
	bin/accept reboot

accept-memory: bin/accept ## on a node with 1 GiB, a substitute yields to the daemon and to other pods (root)
	bin/accept memory

accept-offline: bin/accept ## one node boots without a network while the others are down: pods and kubectl work (root)
	bin/accept offline

accept-putback: bin/accept ## a node is restored from a disk snapshot and writes alone: no write is lost (root)
	bin/accept putback

accept-services: bin/accept ## all kinds of Services, from pods, nodes and outside: answers, distribution, traffic policies (root)
	bin/accept services

accept-pool: bin/accept ## pool addresses answer from outside while the announcing nodes fail (root)
	bin/accept pool

accept-pool-nft: bin/accept ## the same, with kube-proxy instead of eBPF (root)
	bin/accept pool-nft

accept-cloud: bin/accept ## a cloud controller manager initialises Nodes, and deletes them with their machines (root)
	@GO="$(GO)" packages/go-build bin/cloud-controller-manager -ldflags '-s -w' ./testbed/cloud/controller-manager
	@$(GO) build -o bin/cloud-fake ./testbed/cloud/fake
	bin/accept cloud

accept-machines: bin/accept ## a machine is ordered for an unschedulable pod, and deleted when idle (root)
	bin/accept machines

accept-runtime: bin/accept ## nodes use Debian's containerd and the newest one instead of the built-in one (root, Debian)
	@install -D node/runtime/pause/pause-$$($(GO) env GOARCH) bin/pause
	GOBIN=$(CURDIR)/bin/containerd-2 $(GO) install $(addprefix github.com/containerd/containerd/v2/cmd/containerd,@$(CONTAINERD) -shim-runc-v2@$(CONTAINERD))
	@mkdir -p bin/containerd-debian && cd bin/containerd-debian && apt-get download containerd containernetworking-plugins && \
		dpkg-deb --fsys-tarfile containerd_*.deb | tar -x --strip-components=3 ./usr/bin && \
		dpkg-deb --fsys-tarfile containernetworking-plugins_*.deb | tar -x --strip-components=4 ./usr/lib/cni/loopback && rm *.deb
	bin/accept runtime

accept-images: bin/accept ## nodes get images from each other: imported, private, and while the registry is down (root)
	bin/accept images

accept-drop: bin/accept ## count the connections that fail during restarts, kills and crashes (root)
	bin/accept drop

accept-stall: bin/accept ## daemons are stopped and killed on running machines: no request fails (root)
	bin/accept stall

accept-names: bin/accept ## all kinds of DNS names from every node; answers omit dead and partitioned nodes (root)
	bin/accept names

accept-traces: bin/accept ## a cluster leaves no eBPF programs, maps or links behind (root)
	bin/accept traces

accept-hosts: bin/accept ## a host with ufw, firewalld and nftables rules: reload, new address, clean reset (root)
	bin/accept hosts

accept-addresses: bin/accept ## node addresses change, all at once or on a running node; a second interface (root)
	bin/accept addresses

accept-removed: bin/accept ## a live member is removed, and all its credentials are refused (root)
	bin/accept removed

accept-rotate: bin/accept ## all keys are replaced under load and faults; the old ones stop working (root)
	bin/accept rotate

accept-stranger: bin/accept ## port scan, garbage, replay, no token: nothing leaks or crashes (root)
	bin/accept stranger

accept-consistency: bin/accept ## clients on all nodes get the answers of a single etcd while leaders fail, for MOOT_SOAK (root)
	bin/accept consistency

accept-together: bin/accept ## concurrent clients on 3 nodes, including Helm, get the answers of a single etcd (root)
	GOBIN=$(CURDIR)/bin $(GO) install -ldflags '-s -w' helm.sh/helm/v4/cmd/helm@$$(sed -n 's/^HELM=//p' testbed/charts/build)
	bin/accept together

.PHONY: bin/testbed-csi
bin/testbed-csi:
	@$(GO) build -ldflags '-s -w' -o $@ ./testbed/csi

e2e accept-once accept-once-etcd accept-once-rounds: bin/testbed-csi

accept-once: bin/accept ## StatefulSets and Jobs move in a partition, outlast a killed daemon, and never run twice (root)
	bin/accept once

accept-once-etcd: bin/accept ## an etcd StatefulSet loses nodes, and its pods run elsewhere within 20 s; local volumes (root)
	bin/accept once-etcd

accept-once-two: bin/accept ## two nodes with a witness, and with the other tie-breakers (root)
	bin/accept once-two

accept-once-more: bin/accept ## partition policies, restarts that disturb no pod, a reset by the fence, five nodes shrink to one (root)
	bin/accept once-more

accept-once-rounds: bin/accept ## no pod runs twice or stays down in 200 rounds of random faults (root, two hours, resumable)
	bin/accept once-rounds --progress bin/once-rounds.progress
	@rm bin/once-rounds.progress

accept-upgrade: $(FROM:%=bin/older/%)
accept-upgrade: bin/accept ## 4 nodes are upgraded one by one under load, from each version (commit) in FROM (root)
	@for version in $(FROM); do echo "from $$version"; bin/accept upgrade --from older/$$version || exit; done

bin/older/%:
	@echo "building version $* (15 minutes or more on 2 cores, less if dependencies are the same)"
	@rm -rf $@.source && mkdir -p $@.source
	git archive $* | tar -x -C $@.source
	$(MAKE) -C $@.source build
	@mv $@.source/bin $@ && rm -rf $@.source

chaos: root deps build ## watch a cluster survive the loss of its leader, of most nodes and of a link, under load (root, 4 minutes)
	$(TESTBED) run chaos --page chaos.html

scenarios: root build ## run all scenarios of testbed run (root, 15 minutes)
	$(TESTBED) run --all

accept-packages: ## install, upgrade, remove and purge the package in Debian 12 and 13 under systemd, with a pod (root)
	$(MAKE) packages ARCH=amd64
	testbed/packages/run bookworm
	testbed/packages/run trixie

up: root deps build ## start a cluster in network namespaces, with a small web app (root)
	$(TESTBED) up --nodes $(NODES)
	$(TESTBED) demo

down: ## stop the cluster and remove everything that it created (root)
	$(TESTBED) down

demo: ## deploy the small web app into the running cluster (root)
	$(TESTBED) demo
