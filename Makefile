# Missing OS: build, run, test. `make` alone explains.
SHELL := /bin/bash
GO ?= go
export PATH := $(PATH):/usr/local/go/bin:/usr/sbin:/sbin
# The binaries, lint and the tests use the same compiler settings, so each package is compiled once for all of them.
export CGO_ENABLED := 0
# The binaries are stripped, so debugging information would be made in vain. The compiler and the linker are faster
# without garbage collections, and -toolexec keeps that setting from the tests.
BUILD_FLAGS := -trimpath -gcflags=all=-dwarf=false '-toolexec=env GOGC=off GOMEMLIMIT=1GiB'
export GOFLAGS := $(BUILD_FLAGS) $(subst $(BUILD_FLAGS),,$(shell PATH='$(PATH)' $(GO) env GOFLAGS 2>/dev/null))
# Property tests use one seed, so a commit always gets the same verdict. The long tests use a random seed.
export RAPID_SEED ?= 1
long-%: export RAPID_SEED = 0
lint: export GOGC ?= 300
# Lint runs vet. Results are not cached, because the cache does not see the programs that a test builds or runs.
# Tests that run make must not inherit the options of this one. Parallel tests mostly wait, so four run at once.
TEST := env -u MAKEFLAGS -u MFLAGS -u MAKELEVEL $(GO) test -vet=off -count=1 -parallel 4
# $(TIMED) records what a target's tests cost. .ci/run sets DC_TIMES, to report on all its steps at once.
TIMES := $(or $(DC_TIMES),$(CURDIR)/bin/test/times.json)
TIMED := bin/test/timed '$(TIMES)'
# $(PART) runs the tests that tests/internal/suite assigns to a target.
SUITE := bin/test/suite
PART = $(TIMED) $@ $(SUITE) run $@ $(TEST) -json
# For the parts with many daemons. Tests that run in one process gain nothing from it.
BUSY_PART = tests/tools/batch $(PART)
VERSION ?= 0.16.0
COMMIT ?= $(shell git rev-parse --short=12 HEAD 2>/dev/null || echo unknown)
LDFLAGS := -s -w -X missingos/srv/node.Version=$(VERSION) -X missingos/srv/node.Commit=$(COMMIT)
LDFLAGS += -X missingos/ctl.version=$(VERSION) -X missingos/ctl.commit=$(COMMIT)
# The S3 endpoint is a module of its own.
S3 := $(GO) -C cmd/dc-s3
S3_BUILD := $(S3) build -ldflags '-s -w -X main.version=$(VERSION)'
# So is the builder of images.
BUILDER := $(GO) -C cmd/dc-build
BUILDER_BUILD := $(BUILDER) build -ldflags '-s -w -X main.version=$(VERSION)'
# The architectures of `make package`, and where `make install` puts the files.
ARCHS ?= amd64 arm64
PREFIX ?= /usr/local
PACKAGING := cmd/dcd/packaging
INSTALL := PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' $(PACKAGING)/install
# The local three-node cluster: its state, and where its first node mounts (root: /dc; others: a directory of their own).
DIR ?= $(CURDIR)/.dc-local
NODES ?= 3
MOUNT ?= $(shell [ "$$(id -u)" = 0 ] && echo /dc || echo $(DIR)/dc)
# How long `make soak` starts new runs, and how long `make fuzz`, `make soak-age` and `make soak-overwrite` take.
FOR ?= 30m
# What the cluster of `make soak-size` holds: small files, and MiB of large ones.
FILES ?= 5000000
MEGABYTES ?= 10240
# The machine of `make test-hosts`, a file of tests/hosts/systems.
HOST ?= debian12
# With RTT=1ms, `make bench` and `make bench-peers` add that round trip between nodes.
DELAY := $(if $(RTT),$(GO) run ./tests/bench/delay $(RTT))
TOOL := $(GO) tool -modfile=tests/tools/go.mod
APICHECK := $(GO) -C tests/tools run ./apicheck
# The release that `make api-baseline`, `make compat-fixture` and `make restart-fixture` record, and whose tests
# `make test-last-release` runs.
RELEASE ?= 0.15
RELEASE_COMMIT ?= 11baea55
SOURCES := cmd consensus ctl fs scheduler srv storage tests
list = $(shell PATH='$(PATH)' $(GO) list $1)
# The parts of `make test`, and those of `make test-all` and the gate.
QUICK_PARTS := test-core test-sim test-tour
PARTS := test-packages test-s3 test-race test-daemons test-model test-script test-keys test-quiet
QUICK_SCRIPTS := ^TestGuides$$/^README.md$$|^TestFaults$$/^leader$$
# The parts of `make test-long` that can run side by side.
LONG_PARTS := long-compute long-scripts long-survive soak-disk-life long-daemons long-packages long-software
# What a release needs, with the cheap steps first.
RELEASE_STEPS := lint test demo test-all:SHARD=1/3 test-all:SHARD=2/3 test-all:SHARD=3/3
RELEASE_STEPS += test-last-release test-package test-hosts
RELEASE_STEPS += test-hosts:HOST=debian13 test-hosts:HOST=debian13-selinux test-hosts:HOST=debian13-arm64
RELEASE_STEPS += fuzz:FOR=$(FOR) soak:FOR=$(FOR) soak-age:FOR=$(FOR) soak-overwrite:FOR=$(FOR) soak-fleet
RELEASE_STEPS += long-alone $(LONG_PARTS) long-race
LONG_TEST := env DC_LONG=1 $(TEST) -tags long -timeout 120m
LONG_COMPUTE := missingos/tests/sim missingos/storage/machine/data
LONG_DAEMONS := $(addprefix missingos/tests/,chaos backup kafka etcd plain model linear upgrade)
# The first keeps 3,000 replicas on one machine, whose elections do not settle while other tests take the processors.
LONG_ALONE := missingos/tests/bench/groups missingos/tests/trips
LONG_NAMED := $(LONG_ALONE) $(LONG_COMPUTE) $(LONG_DAEMONS) missingos/tests/script missingos/tests/survive
DISK_LIFE := ^TestADiskKeepsItsFilesThroughItsLife$$

.DEFAULT_GOAL := help
.PHONY: help deps build build-node up down demo check test test-all stress race test-long lint gen timed
.PHONY: $(QUICK_PARTS) $(PARTS) test-gate test-last-release fuzz release-check
.PHONY: deps-mount deps-long long-alone $(LONG_PARTS) long-race api-baseline compat-fixture restart-fixture
.PHONY: soak soak-age soak-overwrite soak-coding soak-size soak-disk soak-fleet
.PHONY: share install uninstall package test-package test-hosts
.PHONY: bench bench-cell bench-groups bench-scale bench-size bench-peers clean

help: ## this text
	@echo "Missing OS $(VERSION): N Linux machines, one computer."
	@echo
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | awk -F':.*## ' '{printf "  make %-17s %s\n", $$1, $$2}'
	@echo
	@echo "  Variables: NODES=$(NODES) DIR=$(DIR) MOUNT=$(MOUNT) PREFIX=$(PREFIX) ARCHS='$(ARCHS)' FOR=$(FOR)"

deps: ## install what a fresh machine lacks (fuse3 and the tools that the tests use) and fetch the modules
	@tests/tools/deps
	$(GO) mod download

deps-mount:
	@tests/tools/deps mount

deps-long:
	@tests/tools/deps long

build-node:
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/...

build: build-node ## dcd, dcctl, dc-shim, dc-slurm, dc-s3, dc-ingress, dc-ssh and dc-build in bin, all static
	$(S3_BUILD) -o '$(CURDIR)/bin/' .
	$(BUILDER_BUILD) -o '$(CURDIR)/bin/' .

# The manual and the completion scripts, which are made from the help of the programs.
share: build
	mkdir -p bin/share && rm -rf bin/share/* && cp -r docs/man bin/share/source
	bin/dcctl help --man bin/share/source
	{ bin/dcd help; for verb in $$(bin/dcd help | sed -n 's/.*see "dcd \(.*\) --help".*/\1/p'); do \
		printf '\n# dcd %s\n\n' $$verb; bin/dcd $$verb --help 2>&1; done; } | \
		$(GO) -C $(PACKAGING) run ./man $(VERSION) '$(CURDIR)/bin/share/source' '$(CURDIR)/bin/share'
	bin/dcctl completion bash >bin/share/dcctl.bash
	bin/dcctl completion zsh >bin/share/dcctl.zsh

install: share ## install the programs, the systemd unit, the manual and shell completion below DESTDIR and PREFIX
	$(INSTALL) bin

uninstall: ## remove them again; the settings file and the node's data stay
	$(INSTALL) --remove

package: share ## dist/*.deb, *.rpm and *.tar.gz for each of ARCHS
	set -e; for arch in $(ARCHS); do \
		GOOS=linux GOARCH=$$arch $(GO) build -ldflags '$(LDFLAGS)' -o bin/linux-$$arch/ ./cmd/...; \
		GOOS=linux GOARCH=$$arch $(S3_BUILD) -o '$(CURDIR)'/bin/linux-$$arch/ .; \
		GOOS=linux GOARCH=$$arch $(BUILDER_BUILD) -o '$(CURDIR)'/bin/linux-$$arch/ .; \
		GO='$(GO)' $(PACKAGING)/package $$arch $(VERSION); \
	done

test-package: ## install the deb on two machines with systemd, in namespaces; lintian (needs root)
	@tests/tools/deps package
	$(GO) -C $(PACKAGING) test ./man
	$(MAKE) --no-print-directory package ARCHS=$$($(GO) env GOARCH)
	tests/package/run $(VERSION)

test-hosts: HOST_ARCH = $(if $(filter %-arm64,$(HOST)),arm64,amd64)
test-hosts: ## the packages in QEMU: [HOST=debian12|debian13[-arm64|-selinux]] [RUN='disk crash'] (needs root)
	@test -f 'tests/hosts/systems/$(HOST)' || { echo "there is no host $(HOST) in tests/hosts/systems" >&2; exit 2; }
	@tests/tools/deps $(if $(filter arm64,$(HOST_ARCH)),hosts-arm64,hosts)
	$(MAKE) --no-print-directory package ARCHS=$(HOST_ARCH)
	HOST=$(HOST) tests/hosts/run dist/missingos_$(VERSION)_$(HOST_ARCH).deb $(RUN)

up: deps-mount build ## start a three-node cluster on this machine, mounted at /dc
	bin/dcctl local up --nodes $(NODES) --dir $(DIR) --mount $(MOUNT)

down: build-node ## stop it (its data stay in DIR; `rm -rf` that to start afresh)
	bin/dcctl local down --dir $(DIR)

demo: deps-mount build-node ## the main job on real input, across all five trees, with a node killed in the middle
	tests/demo/run

timed:
	@$(GO) build -o bin/test/ ./tests/internal/timed ./tests/internal/suite

# The parts run one after the other. Linux shares the processors among sessions, and each daemon of `dcctl local up` is
# one, so a dozen of them would starve the tests of other packages.
parts = $(if $(DC_TIMES),,: >'$(TIMES)'; trap "$(TIMED)" EXIT;) \
	$(MAKE) --no-print-directory --silent --keep-going -j1 $1

test: export DC_TESTS =
test: deps-mount build-node timed ## a verdict in minutes; it needs only Go and FUSE, and no root
	@$(call parts,$(QUICK_PARTS))
	@echo "make test has passed. It leaves out the tests of the mount, the disk, Raft, tasks and dcctl, most faults,"
	@echo "upgrades, other programs as clients, and the race detector. make test-all runs those, and needs root."

# The scripts do not wait for the machine's disk.
test-all test-gate test-last-release: export DC_SCRIPT_TMPFS ?= $(shell [ "$$(id -u)" != 0 ] || echo 16g)
test-all: export DC_TESTS = $(SHARD)
test-all: deps build timed ## every test that `make test` leaves out, or one part of them: [SHARD=1/3] (needs root)
	@GO='$(GO)' tests/tools/deps all
	@$(SUITE) list >/dev/null
	@$(call parts,$(PARTS))

test-gate: export DC_TESTS = gate
test-gate: deps build timed ## those of them that gate a landing: tests/gate.list (needs root)
	@$(call parts,$(PARTS))

# CELLS alone chooses only the table, and RUN alone only the scripts. The table takes several commits.
test-last-release: deps build ## compare with RELEASE_COMMIT: programs [CELLS=.], its scripts [RUN=.] (needs root)
	@status=0; cells='$(value CELLS)' run='$(value RUN)'; \
	if [[ $$cells || ! $$run ]]; then \
		GO='$(GO)' tests/tools/deps released && $(GO) run ./tests/released -run "$$cells" $(RELEASE_COMMIT) || status=1; \
	fi; \
	if [[ $$run || ! $$cells ]]; then \
		GO='$(GO)' tests/tools/deps long || status=1; \
		GO='$(GO)' tests/tools/last-release $(firstword $(RELEASE_COMMIT)) "$$run" || status=1; \
		[ $$status = 0 ] || echo "test-last-release has failed; the table's verdict comes before the scripts' output"; \
	fi; \
	exit $$status

fuzz: timed ## every fuzz target in turn; they share the time that FOR says
	@$(SUITE) fuzz '$(FOR)' $(TEST) -parallel $$(nproc)

release-check: deps ## all that a release needs; it records what has passed at this commit, and resumes (needs root)
	@[ "$$(id -u)" = 0 ] || { echo "make release-check needs root" >&2; exit 1; }
	@tests/tools/release-check $(RELEASE_STEPS)

race: deps timed ## the tests of the core packages under the race detector (part of test-all)
	@$(call parts,test-race)

stress: ## one test many times, under load: RUN=TestFaults/leader [PKG=./tests/script] [COUNT=12] [JOBS=4]
	@GO='$(GO)' tests/tools/stress '$(value RUN)' '$(PKG)' '$(COUNT)' '$(JOBS)'

test-core: timed
	$(PART) -p 3 -timeout 30m

test-sim: timed
	$(TIMED) $@ $(TEST) -json -short ./tests/sim

test-tour: timed
	$(TIMED) $@ $(TEST) -json -timeout 30m -run '$(QUICK_SCRIPTS)' ./tests/script

test-packages: timed
	$(PART) -p 4 -timeout 40m

test-s3: timed
	$(PART)

# By default the detector waits a second before each process exits, and maps new shadow memory for each large buffer,
# whose page faults take a third of the time of some tests.
test-race: export GORACE ?= atexit_sleep_ms=0 clear_shadow_mmap_threshold=67108864
test-race: timed
	CGO_ENABLED=1 RAPID_CHECKS=20 $(PART) -race -p 3 -timeout 60m

test-daemons: timed
	$(BUSY_PART) -p 4 -timeout 40m

test-model: timed
	$(BUSY_PART) -timeout 40m

test-script: timed
	$(BUSY_PART) -p 2 -timeout 60m -skip '$(QUICK_SCRIPTS)'

test-keys: timed
	$(BUSY_PART) -timeout 20m

test-quiet: timed
	$(PART) -p 1

test-long: long-alone ## every test with its long schedule and new seeds, and programs that people run
	@$(MAKE) --no-print-directory --keep-going -j3 $(LONG_PARTS)
	@$(MAKE) --no-print-directory long-race

soak: deps ## the model test with new seeds, for as long as FOR says (needs root)
	@[ "$$(id -u)" = 0 ] || { echo "make soak needs root" >&2; exit 1; }
	DC_SOAK='$(FOR)' $(TEST) -v -timeout 0 ./tests/model -run '^TestModel$$'

soak-overwrite: deps-mount ## one file is overwritten page by page, for as long as FOR says
	DC_OVERWRITE='$(FOR)' $(TEST) -v -timeout 0 ./tests/cluster -run '^TestOverwritesForALongTime'

soak-age: deps build ## things come and go for as long as FOR says, and nothing may grow with that history (needs root)
	@[ "$$(id -u)" = 0 ] || { echo "make soak-age needs root" >&2; exit 1; }
	DC_AGE='$(FOR)' $(TEST) -v -timeout 0 ./tests/age -run '^TestNothingGrowsWithHistory$$'

soak-coding: deps ## kill each of the 21 pairs of seven nodes, during erasure coding and after it (needs root)
	@[ "$$(id -u)" = 0 ] || { echo "make soak-coding needs root" >&2; exit 1; }
	$(LONG_TEST) -v ./tests/survive -run '^TestCodedFilesSurviveEachPair$$'

soak-disk: build ## ten minutes of writes to disks while nearly all of this machine's memory is taken (needs root)
	tests/software/disk-pressure bin

soak-disk-life: deps ## 30 seeds of a disk's stops, crashes, growth, copies and restores, against a model (needs root)
	@[ "$$(id -u)" = 0 ] || { echo "make soak-disk-life needs root" >&2; exit 1; }
	$(LONG_TEST) -v ./tests/survive -run '$(DISK_LIFE)'

soak-size: deps ## a cluster with FILES and MEGABYTES loses a disk, replaces a node and gains one (needs root)
	@[ "$$(id -u)" = 0 ] || { echo "make soak-size needs root" >&2; exit 1; }
	$(TEST) -v -timeout 0 ./tests/size -files $(FILES) -megabytes $(MEGABYTES)

# In a mount namespace of its own, the fleet's mounts burden no other program, and go away also after a Ctrl-C.
soak-fleet: NODES = 200
soak-fleet: deps ## NODES=200 real daemons join, work, restart, and are without members for a while (needs root)
	@[ "$$(id -u)" = 0 ] || { echo "make soak-fleet needs root" >&2; exit 1; }
	tests/tools/batch unshare --mount $(TEST) -v -timeout 0 ./tests/fleet -nodes $(NODES)

long-alone: deps-long build
	$(LONG_TEST) -p 1 $(LONG_ALONE)

# These only compute, so they take the processor time that the others leave.
long-compute:
	nice -n 19 $(LONG_TEST) $(LONG_COMPUTE)

long-scripts: deps-long build
	$(LONG_TEST) -v ./tests/script

long-survive: deps-long build
	$(LONG_TEST) -v ./tests/survive -skip '$(DISK_LIFE)'

long-daemons: deps-long build
	$(LONG_TEST) -p 2 $(LONG_DAEMONS)

long-packages: deps-long build
	$(LONG_TEST) $(filter-out $(LONG_NAMED),$(call list,-tags long ./...))
	DC_TEST_GROUPS=3 $(TEST) -timeout 60m ./fs/datafs
	cd cmd/dc-s3 && $(LONG_TEST) ./...

long-software: deps-long build
	tests/software/run bin

long-race: deps-long
	@$(MAKE) --no-print-directory race DC_TESTS=long

# gofumpt walks the directories, so it also sees untracked files and the module in tests/bench/peers. It skips generated
# files. No file is excluded by the tag "long", so one pass with that tag checks them all.
lint: timed ## gofumpt, vet, staticcheck, import rules, the Go API of earlier releases, and tests that no target runs
	$(SUITE) check $(QUICK_PARTS) $(PARTS)
	@bad=$$($(TOOL) gofumpt -l $(SOURCES)) || exit 1; \
	[ -z "$$bad" ] || { printf 'run gofumpt -w on:\n%s\n' "$$bad"; exit 1; }
	$(GO) vet -tags long ./...
	$(TOOL) staticcheck -tags long ./...
	$(GO) -C tests/bench/peers list -deps . >/dev/null
	$(S3) vet ./...
	$(BUILDER) vet ./...
	staticcheck=$$($(TOOL) -n staticcheck) && cd cmd/dc-s3 && $$staticcheck ./... && cd ../dc-build && $$staticcheck ./...
	$(TEST) ./tests/arch ./tests/docs
	$(GO) -C tests/tools test -vet=all ./apicheck
	$(APICHECK) '$(CURDIR)' '$(CURDIR)'/tests/compat/testdata/api-*.gz

check: deps lint ## lint, then the short tests of the packages, scripts and manual pages changed since BASE
	@pkgs=$$(BASE='$(BASE)' GO='$(GO)' tests/tools/changed) || exit 1; \
	if [ -z "$$pkgs" ]; then echo "check: no package has changed"; else set -x; $(TEST) -short -p 3 -timeout 30m $$pkgs; fi
	@scripts=$$(BASE='$(BASE)' tests/tools/changed --scripts) || exit 1; \
	[ -z "$$scripts" ] || { set -x; $(TEST) -short -run "$$scripts" ./tests/script; }

api-baseline: ## record the exported Go API of RELEASE_COMMIT for lint (needs git history)
	set -eo pipefail; src=$$(mktemp -d); trap 'rm -rf "$$src"' EXIT; git archive $(RELEASE_COMMIT) | tar -x -C "$$src"; \
	$(APICHECK) -record "$$src" '$(CURDIR)/tests/compat/testdata/api-$(RELEASE).gz'

compat-fixture: ## build RELEASE_COMMIT and record its data directory for tests/compat (needs git history and root)
	set -eo pipefail; src=$$(mktemp -d); trap 'rm -rf "$$src"' EXIT; git archive $(RELEASE_COMMIT) | tar -x -C "$$src"; \
	env -u VERSION MAKEFLAGS= make -C "$$src" build COMMIT=$$(git rev-parse --short=12 $(RELEASE_COMMIT)); \
	$(TEST) ./tests/compat -run '^TestRecord$$' -release $(RELEASE) -dcd "$$src/bin/dcd"

restart-fixture: ## record what a daemon of RELEASE_COMMIT leaves to its successor (needs git history)
	set -eo pipefail; src=$$(mktemp -d); trap 'rm -rf "$$src"' EXIT; git archive $(RELEASE_COMMIT) | tar -x -C "$$src"; \
	$(TEST) ./tests/compat -run TestRecordRestartState -release $(RELEASE) -source "$$src"

gen: build ## regenerate protobuf code, man pages, the schema of jobs and the record of new restart state
	@mkdir -p bin/tools && GOBIN=$(CURDIR)/bin/tools $(GO) install -modfile=tests/tools/go.mod \
		google.golang.org/protobuf/cmd/protoc-gen-go google.golang.org/grpc/cmd/protoc-gen-go-grpc github.com/bufbuild/buf/cmd/buf \
		github.com/planetscale/vtprotobuf/cmd/protoc-gen-go-vtproto
	PATH="$(CURDIR)/bin/tools:$$PATH" buf generate
	PATH="$(CURDIR)/bin/tools:$$PATH" buf generate --template storage/command/buf.gen.yaml
	PATH="$(CURDIR)/bin/tools:$$PATH" buf generate --template storage/command/buf.gen.topic.yaml
	bin/dcctl help --man docs/man
	$(GO) test ./scheduler/jobspec -run Schema -update
	$(TEST) ./tests/compat -run TestRecordRestartState -release next -source '$(CURDIR)'

bench: build ## operations a second through client and mount, beside the floor, in one run
	$(GO) build -o bin/bench ./tests/bench
	$(DELAY) bin/bench $(BENCHFLAGS)
	$(if $(BENCHFLAGS),,$(MAKE) bench-cell)

bench-cell: ## a million tasks on 20,000 simulated nodes: the scheduler alone, then through three voters (part of bench)
	$(GO) test ./tests/sim/cell -run '^$$' -bench . -benchtime 1x

bench-groups: ## what a thousand idle groups cost: time to all leaders, processor, memory
	$(GO) build -o bin/bench-groups ./tests/bench/groups
	bin/bench-groups $(BENCHFLAGS)

bench-scale: ## the processor time of meta's leader and of block repair with 200, 2,000 and 20,000 hollow nodes
	$(GO) test ./tests/bench/scale/meta -run VirtualTime -count 1 -v -args -sizes 200,2000,20000
	@for part in tests/bench/scale/*/; do $(GO) run ./$$part || exit; done

bench-size: ## upkeep at the size of real disks, and at a tenth: repair and balancing, a block store, a shard
	@for scale in 4 40; do $(TEST) -v -timeout 0 ./srv/data/internal/rack -args -scale $$scale || exit; done
	@for part in tests/bench/size/*/; do $(GO) run ./$$part $(BENCHFLAGS) || exit; done

bench-peers: build ## the same load on three dcd and on etcd, Redis, NATS, GlusterFS, Slurm and Nomad in one run, and the ratios
	@tests/tools/deps peers
	cd tests/bench/peers && $(GO) build -o $(CURDIR)/bin/bench-peers .
	$(DELAY) bin/bench-peers -bin bin $(BENCHFLAGS)

clean: down ## stop the local cluster and remove its data and the binaries
	rm -rf $(DIR) bin dist
