# `make help` lists the targets with a ## comment, and `make help-all` also those with a ### comment.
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
PURE := ./ebpf/... ./gossip ./gossip/crdt/... ./gossip/term ./gossip/history ./gossip/store/... ./gossip/etcd ./gossip/etcd/difftest/... ./node/join/... ./node/backup/... ./node/pki/... ./node/failover ./gossip/primary ./node/witness ./node/peerimage ./node/health
FUZZTIME ?= 20s
NODES ?= 3
SIM ?= 3,5,10,50
OBJECTS ?= 1000
HOURS ?= 100
FROM ?= 2219adc 6d2a731 67ad17e
SUITES ?= bookworm trixie
ARCH ?= amd64 arm64

.PHONY: help root build shim packages deps generate fmt lint test unit e2e race fuzz bench bench-services bench-nodeport sim sim-model sim-once sim-objects sim-hours compare harm conformance charts vm verify-kernels up down demo chaos scenarios \
	help-all check cluster accept accept-up accept-upgrade accept-once-rounds accept-packages bin/accept bin/testbed-csi

help: ## list the main targets; make help-all lists benchmarks, simulations and tests on VMs too
	@grep -hE '^[a-z0-9-]+:.* ## ' $(MAKEFILE_LIST) | sed -E 's/:[^#]*## /\t/' | expand -t 14

help-all:
	@grep -hE '^[a-z0-9-]+:.* ###? ' $(MAKEFILE_LIST) | sed -E 's/:[^#]*###? /\t/' | expand -t 18

# Targets that need root fail early, before a long build.
root:
	@[ "$$(id -u)" = 0 ] || { echo "this needs root: sudo make $(MAKECMDGOALS)" >&2; exit 1; }

# Give bin back to the owner of the clone after sudo, so that later builds work without it.
OWN_BIN = @[ "$$(id -u)" != 0 ] || chown -hR --reference=Makefile bin

deps: ### install missing host packages with the system's package manager
	@testbed/host-packages

build: shim ## build bin/moot and the testbed's binaries
	@mkdir -p bin
	@GO="$(GO)" packages/go-build bin/moot -ldflags '-s -w' ./cmd/moot
	@GO="$(GO)" packages/go-build $(TESTBED) ./cmd/testbed
	@GO="$(GO)" packages/go-build bin/play ./testbed/play
	@GO="$(GO)" packages/go-build bin/testbed-web -trimpath ./testbed/web
	@ln -sfn moot bin/kubectl
	$(OWN_BIN)

shim: ### build the second binary (containerd shim, CNI plugin), which bin/moot embeds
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

check: shim $(TOOLS)/golangci-lint-$(GOLANGCI_LINT) ## lint and test the packages that changed since BASE (default HEAD), and check imports and docs
	@GO="$(GO)" LINT=$(TOOLS)/golangci-lint-$(GOLANGCI_LINT) .ci/check $(BASE)

# The testbed looks for leaks on the whole machine, so its tests run alone.
unit: shim ## run the tests that need no cluster
	$(GO) test -count=1 -timeout 30m $$($(GO) list ./... | grep -v testbed)
	$(GO) test -count=1 -timeout 30m -p 1 $$($(GO) list ./... | grep testbed | grep -Ev '/testbed/(e2e|cluster)')

e2e: ## run the tests on one node, and the quick cluster tests (root)
	$(GO) test -count=1 -timeout 40m -p 1 ./testbed/e2e ./testbed/cluster/...

race: ### test the packages that build without Kubernetes with the race detector (needs a C compiler)
	@command -v $$($(GO) env CC) >/dev/null || { echo "this needs a C compiler: sudo apt install gcc libc6-dev" >&2; exit 1; }
	CGO_ENABLED=1 $(GO) test -race -count=1 -timeout 30m $(PURE)

fuzz: ### run each fuzz target for FUZZTIME
	@for pkg in $$($(GO) list ./gossip/... ./node/join/... ./node/backup/... ./node/pki/... ./node/witness ./node/peerimage); do \
		for target in $$($(GO) test -list '^Fuzz' $$pkg | grep '^Fuzz'); do \
			echo "$$pkg $$target"; \
			$(GO) test -run '^$$' -fuzz "^$$target$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 100x $$pkg || exit 1; \
		done; \
	done

bench: root deps build ## measure one node, the etcd API and the build for docs/BENCHMARKS.md (root)
	@testbed/bench/report

bench-services: ### measure connections and endpoint changes with 1 to 30,000 Services: eBPF, nftables, iptables, direct (root, 30 minutes)
	$(GO) run ./cmd/bench-services

bench-nodeport: ### measure packets per second through a NodePort: eBPF, nftables, iptables (root)
	$(GO) test ./ebpf -run '^$$' -bench NodePort -benchtime 9x

sim: sim-model sim-once ### run the model checks, then simulate clusters of SIM nodes: times, traffic, memory
	MOOT_SIM=$(SIM) $(GO) test -count=1 -timeout 3h -v -run 'TestScale$$' ./gossip/simulate

sim-model: ### model-check the term protocol with 2 to 4 nodes (15 minutes, 3.5 GB of memory)
	MOOT_MODEL=1 $(GO) test -count=1 -timeout 3h -v -run 'Long$$' ./gossip/simulate/model

sim-once: ### model-check the primary component protocol with 2 to 4 nodes (4 minutes, 3 GB of memory)
	MOOT_MODEL=1 $(GO) test -count=1 -timeout 1h -v -run 'Long$$' ./gossip/simulate/once

sim-objects: ### measure the cost of OBJECTS objects of 1 KB (1000,10000 ...) in simulated clusters of SIM nodes
	MOOT_SIM=$(SIM) MOOT_OBJECTS=$(OBJECTS) $(GO) test -count=1 -timeout 3h -v -run 'TestObjects$$' ./gossip/simulate

sim-hours: ### run real members in simulated time: HOURS node-hours of faults, and 50 partitioned clusters (about an hour)
	MOOT_HOURS=$(HOURS) MOOT_SEEDS=50 $(GO) test -count=1 -timeout 24h -v ./gossip/simulate/hours

# Another name for sim-hours. YEARS is in node-hours too.
sim-years:
	$(MAKE) sim-hours HOURS=$(or $(YEARS),$(HOURS))

compare: root deps build ### Moot, upstream Kubernetes and Docker Swarm under the same load and faults (root, 25 minutes and the build of upstream)
	@testbed/compare/run

harm: root deps build ## the harm matrix: Moot under small faults, against upstream's record; HARM=--help (root, up to two hours, resumable)
	@set -f; GO="$(GO)" testbed/compare/run harm $(HARM)

conformance: root build ## run Kubernetes' conformance suite on three nodes (root, an hour)
	testbed/conformance/run

charts: root build ### test Helm, metrics-server, cert-manager and the Prometheus operator under faults (root, 15 minutes plus builds)
	testbed/charts/run

vm: root build ### test a node on stock Debian 12 under QEMU (root, 20 minutes)
	testbed/vm/boot --install

verify-kernels: ### test every eBPF program on the stock kernels of SUITES under QEMU (root, 30 minutes)
	GO="$(GO)" testbed/vm/kernels --install $(SUITES)

cluster: root deps build bin/testbed-csi $(if $(TOPIC),needs-$(TOPIC),$(addprefix needs-,cloud consistency monitoring restart runtime)) ## run the cluster tests of TOPIC, or of all topics, at full size (root, up to five hours)
	$(GO) test -count=1 -timeout 0 -p 1 -v ./testbed/cluster/$(or $(TOPIC),...) -run '$(RUN)' -args -full $(FLAGS)

# What some topics need besides the build.
needs-%:
	@test -d testbed/cluster/$* || { echo "there is no topic $*; there are:" $$(cd testbed/cluster && ls -d */ | tr -d /) >&2; exit 1; }

needs-cloud:
	@GO="$(GO)" packages/go-build bin/cloud-controller-manager -ldflags '-s -w' ./testbed/cloud/controller-manager
	@$(GO) build -o bin/cloud-fake ./testbed/cloud/fake

needs-consistency:
	GOBIN=$(CURDIR)/bin $(GO) install -ldflags '-s -w' helm.sh/helm/v4/cmd/helm@$$(sed -n 's/^HELM=//p' testbed/charts/build)

needs-monitoring: bin/prometheus

needs-restart: bin/older/67ad17e

needs-runtime:
	@install -D node/runtime/pause/pause-$$($(GO) env GOARCH) bin/pause
	GOBIN=$(CURDIR)/bin/containerd-2 $(GO) install $(addprefix github.com/containerd/containerd/v2/cmd/containerd,@$(CONTAINERD) -shim-runc-v2@$(CONTAINERD))
	@mkdir -p bin/containerd-debian && cd bin/containerd-debian && apt-get download containerd containernetworking-plugins && \
		dpkg-deb --fsys-tarfile containerd_*.deb | tar -x --strip-components=3 ./usr/bin && \
		dpkg-deb --fsys-tarfile containernetworking-plugins_*.deb | tar -x --strip-components=4 ./usr/lib/cni/loopback && rm *.deb

# Debian's package, unpacked: installing it would start a service.
bin/prometheus:
	@mkdir -p bin/prometheus.deb && cd bin/prometheus.deb && apt-get download prometheus && \
		dpkg-deb --fsys-tarfile prometheus_*.deb | tar -x -C .. --strip-components=3 ./usr/bin/prometheus ./usr/bin/promtool
	@rm -r bin/prometheus.deb

bin/testbed-csi:
	@$(GO) build -ldflags '-s -w' -o $@ ./testbed/csi

# accept-NAME is another name for one cluster test at full size; see testbed/accept.
bin/accept: build
	@ln -sfn ../testbed/accept $@

accept: cluster accept-upgrade accept-up accept-packages

accept-%: bin/accept
	GO="$(GO)" bin/accept $*

accept-cloud: needs-cloud
accept-together: needs-consistency
accept-runtime: needs-runtime
e2e accept-once accept-once-etcd: bin/testbed-csi

accept-once-rounds: bin/accept bin/testbed-csi
	bin/accept once-rounds --progress bin/once-rounds.progress
	@rm bin/once-rounds.progress

accept-upgrade: $(FROM:%=bin/older/%) bin/accept ### upgrade 4 nodes one by one under load, from each version (commit) in FROM (root)
	@for version in $(FROM); do echo "from $$version"; bin/accept upgrade --from older/$$version || exit; done

accept-up: up
	@$(TESTBED) exec n2 -- kubectl get nodes,pods -o wide && $(TESTBED) exec n3 -- moot status; \
		held=$$?; $(TESTBED) down && exit $$held

bin/older/%:
	@echo "building version $* (15 minutes or more on 2 cores, less if dependencies are the same)"
	@rm -rf $@.source && mkdir -p $@.source
	git archive $* | tar -x -C $@.source
	$(MAKE) -C $@.source build
	@mv $@.source/bin $@ && rm -rf $@.source

chaos: root deps build ## watch a cluster survive the loss of its leader, of most nodes and of a link, under load (root, 4 minutes)
	$(TESTBED) run chaos --page chaos.html

scenarios: root build ### run all scenarios of testbed run (root, 15 minutes)
	$(TESTBED) run --all

accept-packages: ### install, upgrade, remove and purge the package in Debian 12 and 13 under systemd, with a pod (root)
	$(MAKE) packages ARCH=amd64
	testbed/packages/run bookworm
	testbed/packages/run trixie

up: root deps build ## start a cluster in network namespaces, with a small web app (root)
	$(TESTBED) up --nodes $(NODES)
	$(TESTBED) demo

down: ## stop the cluster and remove everything that it created (root)
	$(TESTBED) down

demo: ### deploy the small web app into the running cluster (root)
	$(TESTBED) demo
