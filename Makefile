# Every target runs from a clean checkout; tools are pinned in go.mod (go tool).
.DEFAULT_GOAL := build
.PHONY: help recovery setup build install package image test-package test-machines test-chart test-kubernetes test-alerts demo demo-down cost bench bench-failover bench-consensus bench-replay bench-schema bench-jobs bench-backup bench-gateway bench-member bench-tpcc bench-slots bench-tail report versions test-unit test-changed test test-long test-generated test-release test-versions test-clients test-pools test-applications lint vulncheck race race-all sim explore mutants chaos chaos-mutants soak fuzz proto clean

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

include test/suites.mk

test-clients: versions build ## pgx's own tests through a follower's gateway, beside a plain server
	go test -count=1 -timeout 30m -v ./test/clients -clients

# For a trial: POOLS='-pools.kills=3 -pools.statements=1000'.
test-pools: versions build ## eight drivers and pools through 15 failovers, as a table
	deploy/setup.sh drivers
	go -C $(TOOLS) test -count=1 -timeout 60m -v ./pools -pools $(POOLS)

# The programs come from conda-forge, Debian, npm and the Go module proxy; see the scripts in test/applications.
test-applications: versions build ## Gitea, PowerDNS, Zabbix, graphile-worker, DBOS, SpiceDB and a Django service with tenants through failovers
	go test -count=1 -timeout 60m -v ./test/applications -applications

# Counts, which repeat on a busy machine. test/cost/limits.txt has the limits. make test-release counts the rest of the grid too.
cost: versions build ## the work of a commit, a schema change, a migration and an idle minute, against its limits
	deploy/setup.sh valgrind
	go run ./test/cost

# What the README and docs/internals/benchmarks.md claim, beside PostgreSQL's own; SHORT=1: only commits, in four minutes.
bench: setup build ## the figures of docs/internals/benchmarks.md
	deploy/setup.sh pgbouncer
	go run ./test/bench

# A leader killed 50 times, also under 100 clients beside PgBouncer; leadership handed over, throughput meanwhile as a plot, the repair of a divergent
# region beside pg_rewind, and a failover with 10 000 tables; about 45 minutes. SHORT=1: in four, with 5 kills, and the plot goes to bin/.
KILLS ?= $(if $(filter 1,$(SHORT)),5,50)
bench-failover: setup build ## failover, transfer and repair times
	deploy/setup.sh pgbouncer
	go run ./test/bench -only '^(failover|kept|idlesessions|manytables|availability|repair)$$' -kills $(KILLS) -plot $(if $(filter 1,$(SHORT)),bin,docs)/availability.svg

# How fast a follower applies a backlog, and how far a distant one falls behind. The latter needs root.
bench-replay: setup build ## replay beside native logical replication; migrations and lag beside a physical standby
	go run ./test/bench -only '^(replay|migration)$$'
	deploy/setup.sh iproute2
	go run ./test/bench -only '^catchup$$'

# Migrations, pg_restore, new databases, roles, temporary tables and REFRESH; SHORT=1: within four minutes. Some of them: BENCH='-cases role'.
bench-schema: setup build ## schema changes and new databases beside a primary with two standbys
	go run ./test/bench -only '^schema$$' $(BENCH)

# Bulk statements with 6 million rows, without and with delays between the regions; 100 GB of disk. SHORT=1: 150 000 rows, without delays.
bench-jobs: setup build ## what bulk statements cost other commits, beside a physical standby
	go run ./test/bench -only '^($(if $(filter 1,$(SHORT)),,(wan)?)jobs|imports)$$'

# Backups and restores of 1 GB and 10 GB beside pgBackRest; an hour, and 50 GB of disk. SHORT=1: small ones, in four minutes.
# Other sizes: BENCH='-backup-scales 67 -backup-transactions 200000'.
bench-backup: setup build ## backups and restores beside pgBackRest
	deploy/setup.sh pgbackrest
	go run ./test/bench -only '^backup$$' $(BENCH)

# What the way through the gateway costs, beside a direct connection and PgBouncer.
bench-gateway: setup build ## the gateway beside a direct connection and PgBouncer
	deploy/setup.sh pgbouncer
	go run ./test/bench -only '^gateway$$'

# What the clients of a gateway member get, beside PgBouncer, and what such members cost the others.
bench-member: setup build ## gateway members beside PgBouncer
	deploy/setup.sh pgbouncer
	go run ./test/bench -only '^member$$'

# A backlog, ten consumers and the first copy of 1 GB, beside the replication slots of a plain server.
bench-slots: setup build ## the cluster's replication slots beside PostgreSQL's
	go run ./test/bench -only '^slots$$'

# Commits at a light load under BBR and cubic, and a SELECT beside slow flushes of the log; about 9 minutes. SHORT=1: in one, under BBR only.
bench-tail: setup build ## the slowest commits between distant regions, and reads beside a slow disk; needs root
	deploy/setup.sh pgbouncer
	deploy/setup.sh iproute2
	go run ./test/bench -only '^(tail|flush)$$' $(BENCH)

# With one warehouse, with and without early commits; about 10 minutes, SHORT=1: in four.
bench-tpcc: setup build ## TPC-C beside quorum commit, and its consistency in every region
	deploy/setup.sh pgbouncer
	go -C test/tpcc build -o ../../bin/go-tpc github.com/pingcap/go-tpc/cmd/go-tpc
	go run ./test/bench -only '^tpcc$$'

# Our consensus beside etcd's raft and hashicorp's, of a module of their own; SHORT=1: in four minutes, ONLY=logs: one part.
bench-consensus: ## consensus beside two Raft libraries
	cd $(CONSENSUS) && go build -o ../../bin/bench-consensus . && exec ../../bin/bench-consensus $(if $(ONLY),-only '$(ONLY)')

lint: ## gofmt, vet, staticcheck, licences, Markdown and go.mod
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$unformatted" || { echo "gofmt -w $$unformatted" >&2; exit 1; }
	go vet ./...
	go tool staticcheck ./...
	go run ./test/licences ./cmd/...
	go run ./test/markdown
	go mod tidy -diff
	cd $(CONSENSUS) && go vet ./... && go mod tidy -diff
	cd $(TOOLS) && go vet ./... && go mod tidy -diff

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

RUNS ?= 20
recovery: setup build ## three of five regions destroyed under load and recovered, RUNS times
	go test -count=1 -timeout 0 -v ./test/cluster -run '^TestThreeOfFiveDestroyed$$' -recovery.runs=$(RUNS) -recovery.within=10s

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
