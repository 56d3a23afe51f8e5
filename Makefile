# Every target runs from a clean checkout; tools are pinned in go.mod (go tool).
.DEFAULT_GOAL := build
.PHONY: help setup build install package image test-package test-machines test-kubernetes test-alerts demo demo-down report test test-gate \
	test-long test-release test-versions cost bench lint vulncheck sim explore mutants soak fuzz chaos chaos-mutants proto clean

# A command that does not choose classes of tests runs them all, so that none succeeds by running nothing.
export QUORATE_TESTS = all
# Tests that call psql or pg_dump by name get those of the servers.
ifdef QUORATE_POSTGRES_BIN
export PATH := $(QUORATE_POSTGRES_BIN):$(PATH)
endif

help: ## list the targets
	@awk -F ':.* ## ' '/^[a-z-]+:.* ## / { printf "%-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## install PostgreSQL if it is missing (Debian, Ubuntu)
	@deploy/setup.sh

build: ## quorate and paxosctl, into bin/
	go build -o bin/ ./cmd/...

# Programs, manual, completions and systemd unit under PREFIX; DESTDIR: into a directory that stands for /.
PREFIX ?= /usr/local
install: ## programs, manual and systemd unit, under PREFIX
	@deploy/package/compile.sh bin/release
	@rm -rf bin/manual
	@bin/release/quorate manual bin/manual && bin/release/paxosctl manual bin/manual
	@PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' deploy/package/install.sh bin/release bin/manual

# bin/package: .deb, .rpm and .tar.gz for ARCHS, by default amd64 and arm64. The version is the git tag's.
package: ## .deb, .rpm and .tar.gz, into bin/package
	@deploy/package/build.sh

# An image with the sidecar, on that of the PostgreSQL server beside it: make image BASE=postgres:18.
BASE ?= postgres:18
image: ## a container image with the sidecar
	@rm -rf bin/image
	@deploy/package/compile.sh bin/image
	docker build -t 'quorate:$(lastword $(subst :, ,$(BASE)))' --build-arg BASE='$(BASE)' -f deploy/container/Dockerfile bin/image

# The .deb of this machine's kind in a new Debian, with a sandbox whose leader is killed. Needs root and debootstrap.
test-package: ## the .deb in a new Debian; needs root
	@test/package/run.sh

# docs/start/install.md on four Debian machines with systemd, which are restarted and lose their power. Needs root, debootstrap and systemd-nspawn.
test-machines: ## the .deb on four machines with systemd; needs root
	@test/package/machines.sh

# Three regions in the Kubernetes cluster that kubectl reaches, from PostgreSQL OLD (15) to VERSION (18); see test/kubernetes/run.sh.
test-kubernetes: build ## three regions in a Kubernetes cluster
	@test/kubernetes/run.sh $(VERSION)

# The alerts of deploy/prometheus: they fire on their faults, in a real Prometheus that watches a sandbox. Needs root.
test-alerts: setup build ## the alerts, in a real Prometheus; needs root
	@deploy/prometheus/test.sh

# Five regions on this machine, with a live workload. JAEGER=1: with Jaeger too.
demo: setup build ## five regions on this machine, with a live workload
	@deploy/demo.sh

demo-down: ## stop the demo
	@bin/paxosctl dev down

report: setup build
	@go build -o bin/ ./test/report
	@bin/report versions

# $(call reported,COMMAND,summary) runs a command that keeps the events of go test in $(RESULTS), prints their summary, and ends as
# the command did. With totals instead of summary, it prints only the failures and one line of counts.
RESULTS = bin/results/$@
reported = rm -rf $(RESULTS) && $(1); status=$$?; bin/report $(2) $$(find $(RESULTS) -name '*.json' 2>/dev/null); exit $$status
# SUITES runs files of test/suite/plans. Nothing starts after a failure, unless KEEP_GOING=1.
SUITES = QUORATE_BUILT='$(CURDIR)/bin' bin/report suites -results $(RESULTS) $(if $(KEEP_GOING),-keep-going)
# $(call parts,FOLDER) is the plans of that folder that PART names, or else all but those that WITHOUT names.
parts = $(addprefix $(1)/,$(or $(PART),$(filter-out $(WITHOUT),$(basename $(notdir $(sort $(wildcard test/suite/plans/$(1)/*.txt)))))))

test: report ## consensus, the central tests of replication, a failover and a transfer, in three minutes
	@$(call reported,$(SUITES) test,totals)
	@echo 'Further tests: .ci/run is the gate that every commit must pass, and make test-long PART=NAME runs one of the longer parts.'

test-gate: report ## the other tests beside the code, short clusters, the race detector and a rolling upgrade; needs root
	@$(call reported,$(SUITES) gate,summary)

test-long: report ## the longer tests of a subject, such as PART=gateway; test/suite/plans/long has the parts; needs root
	@$(call reported,$(SUITES) $(call parts,long),summary)

test-release: report ## new seeds, mutants and foreign programs, or a part such as PART=applications; see test/suite/plans/release
	@$(call reported,$(SUITES) -keep-going $(call parts,release),summary)

# On the newest minor release of each; see test/versions/fetch.sh. SHORT=1: the set that make test-long runs.
VERSIONS ?= 16 17 18 19
test-versions: report ## SQL, replay, roles and repairs on PostgreSQL 16 to 19
	@$(call reported,test/versions/run.sh $(RESULTS) $(if $(filter 1,$(SHORT)),short,full) $(VERSIONS),summary)

# Counts, which repeat on a busy machine. test/cost/limits.txt has the limits. make test-release counts the rest of the grid too.
cost: report ## the work of a commit, a schema change, a migration and an idle minute, against its limits
	deploy/setup.sh valgrind
	go run ./test/cost

# test/bench/run.sh has the parts. SHORT=1: within four minutes. BENCH: flags of the benchmark, such as BENCH='-cases role'.
bench: setup build ## the figures of docs/internals/benchmarks.md: commits, or a part such as PART=gateway
	@test/bench/run.sh $(or $(PART),commits) $(BENCH)

lint: ## gofmt, vet, staticcheck, licences, Markdown and go.mod
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$unformatted" || { echo "gofmt -w $$unformatted" >&2; exit 1; }
	go vet ./...
	go tool staticcheck ./...
	go run ./test/licences ./cmd/...
	go run ./test/markdown
	go mod tidy -diff
	cd test/consensus && go vet ./... && go mod tidy -diff
	cd test/tools && go vet ./... && go mod tidy -diff

# Known vulnerabilities that the programs can reach. VULNDB: the directory of a copy of https://vuln.go.dev/vulndb.zip, for
# machines that do not reach that server.
vulncheck: ## known vulnerabilities that the programs can reach
	go tool govulncheck $(if $(VULNDB),-db file://$(abspath $(VULNDB))) ./cmd/...

# The simulator under SEEDS (1000) seeds drawn anew; what fails prints the seed to replay.
sim: ## the simulators of consensus, shards, databases, pieces and outages, with new seeds
	@go test -c -o bin/sim.test ./test/sim
	@bin/sim.test -test.run '^Test((Safety|Shards|Databases|Pieces)UnderFaults|Outages)$$' -test.v -test.timeout 600m -sim.seeds=$(or $(SEEDS),1000) -sim.from=$$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')

# Every order of events of a few replicas within small bounds; about three minutes.
explore: ## every order of events of a few replicas
	go test ./paxosgroup -count=1 -timeout 20m -run '^TestExplore' -v -explore.states=800000

# Deliberate bugs, each of which the simulator must catch within 2000 seeds; records the seeds in
# test/sim/mutants, in the tables and testdata/mutants.tsv.
mutants: ## deliberate bugs that the simulator must catch
	go test ./test/sim/mutants -count=1 -timeout 120m -v -run '^TestMutants$$' -mutants.all -mutants.record

# Random SQL on the leader while it is killed now and then: all regions must be equal afterwards. Prints the seed of what fails.
HOURS ?= 1
soak: setup ## random SQL while the leader is killed, for HOURS
	go test -count=1 -timeout 0 -v ./test/differential -differential.duration=$(HOURS)h -differential.kills

# FUZZTIME for each fuzz test of the project.
FUZZTIME ?= 30s
fuzz: ## each fuzz test, for FUZZTIME
	@set -e; for file in $$(git grep -l '^func Fuzz' -- '*_test.go'); do \
		for name in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\).*/\1/p' $$file); do \
			echo "fuzz $$name in $$(dirname $$file)"; \
			go test ./$$(dirname $$file) -run '^$$' -fuzz "^$$name$$" -fuzztime $(FUZZTIME); \
		done; \
	done

# Faults against real processes, also at chosen moments and of disks. SEED (one at random if none is given) draws half of
# the features and of the faults. It and the next ones, SEEDS (1) in all, each run for DURATION. After a failure, runs with
# fewer features begin for SHRINK. CHAOS: further flags, such as -chaos.only=partition or -chaos.features=roles,shards.
DURATION ?= 10m
SHRINK ?= 1h
chaos: setup build ## faults against real processes: SEEDS mixes of features, each for DURATION
	@go test -c -o bin/chaos.test ./test/chaos
	@cd test/chaos && ../../bin/chaos.test -test.run '^TestChaos$$' -test.v -test.timeout 24h -chaos.points -chaos.disks -chaos.duration=$(DURATION) -chaos.seeds=$(or $(SEEDS),1) -chaos.shrink=$(SHRINK) \
		-chaos.seed=$${SEED:-$$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')} $(CHAOS)

# Safeguards switched off one by one, each of which a run must notice; it takes hours. CHAOS=-chaos.mutant=fence: some.
chaos-mutants: setup build ## safeguards switched off, which the fault suite must notice
	@go test -c -o bin/chaos.test ./test/chaos
	@cd test/chaos && ../../bin/chaos.test -test.run '^TestMutants$$' -test.v -test.timeout 5h -chaos.mutants -chaos.record $(CHAOS)

# Generated code lies beside its .proto; this writes it anew. Needs protoc.
proto: ## regenerate the code of the .proto files
	@command -v protoc >/dev/null || { echo "protoc is missing (Debian, Ubuntu: apt-get install protobuf-compiler libprotobuf-dev)" >&2; exit 1; }
	@set -e; tools=$$(mktemp -d); trap 'rm -rf "$$tools"' EXIT; \
	go build -o "$$tools" google.golang.org/protobuf/cmd/protoc-gen-go google.golang.org/grpc/cmd/protoc-gen-go-grpc; \
	for file in $$(git ls-files '*.proto'); do \
		dir=$$(dirname $$file); \
		(cd $$dir && PATH="$$tools:$$PATH" protoc --go_out=. --go_opt=paths=source_relative \
			--go-grpc_out=. --go-grpc_opt=paths=source_relative $$(basename $$file)); \
	done

clean: ## remove bin/
	rm -rf bin
