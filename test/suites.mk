# The Makefile includes this file, which has the targets that run tests. Each test says itself which of them runs it, by its
# class; see test/skip/class.go.

# A command that does not choose classes runs them all, so that none succeeds by running nothing.
export QUORATE_TESTS = all
PACKAGES = $(patsubst quorate/%,./%,$(shell go list ./...))
# $(call naming,A|B) is the packages whose tests contain skip.A or skip.B.
naming = $(filter $(patsubst %/,%,$(dir $(shell grep -rlE --include='*_test.go' 'skip\.($(1))\b' .))),$(PACKAGES))
# Modules of their own: two Raft libraries; migration tools, drivers and frameworks.
CONSENSUS := test/consensus
TOOLS := test/tools

# Tests that call psql or pg_dump by name get those of the servers.
ifdef QUORATE_POSTGRES_BIN
export PATH := $(QUORATE_POSTGRES_BIN):$(PATH)
endif

# $(call steps,ARGUMENTS) runs steps by a further make, prints the slowest tests, and ends as that make did.
# $(call steps,ARGUMENTS,totals) prints only the failures and one line of counts.
steps = rm -rf bin/results/$@ && $(MAKE) --no-print-directory RESULTS=bin/results/$@ $(1); \
	status=$$?; bin/report $(or $(2),summary) bin/results/$@/*.json; exit $$status
# A step keeps go test's events in a file of its name. -count=1, because go's cache of results knows nothing of the
# servers and programs that tests start. -vet=off, because make lint runs all of vet.
RESULTS := bin/results
STEP = bin/report run $(RESULTS)/$@.json
GO_TEST = $(STEP) go test -json -count=1 -vet=off -exec "'$(CURDIR)/bin/report' measure"
# Units start no server, so Go's cache may answer for them, except in CI. The checks in test/ read files that it does not know.
CACHED_TEST = $(if $(CI),$(GO_TEST),$(STEP) go test -json -vet=off)
# On PostgreSQL 15, a command that begins with this has worn servers instead of new ones: see docs/internals/verification.md.
# WEAR chooses when their counters wrap.
WEAR ?= 1
WORN = QUORATE_WORN=$(if $(filter 15.%,$(shell bin/report versions)),$(WEAR))
WORN_PACKAGES := ./replication/catalog ./replication/replay ./snapshot ./test/chaos

report:
	@go build -o bin/ ./test/report

versions: setup report
	@deploy/setup.sh locales
	@bin/report versions

test-unit: report ## the tests that need no PostgreSQL, with short simulations; again only what has changed
	@go version
	+@$(call steps,step-cached-units)

step-cached-units:
	@QUORATE_TESTS=quick,generated $(STEP) go test -json -short -timeout 5m ./...

test: versions build ## units, single servers and four clusters, within five minutes
	+@$(call steps,-j1 QUORATE_TESTS=quick step-units step-one-server step-core,totals)
	@echo 'The skipped tests are of longer classes: make test-gate runs most of them, and make test-release the rest.'

# The changes since this commit, and those that are not committed, choose the tests of make test-changed. A queue runs their tests first.
SINCE ?= HEAD~5
test-changed: versions build ## the tests that the changes since the commit SINCE reach
	+@$(call steps,step-changed)

step-changed:
	@test/changed.sh $(RESULTS) '$(SINCE)'

# The steps of make test run what go test ./... runs, in an order that keeps two processors busy.
CORE := ./test/core
QUICK_SERVERS = $(filter-out $(CORE),$(call naming,Quick))
SOURCE_CHECKS = $(filter-out ./test/sim $(CORE) $(QUICK_SERVERS),$(filter ./test/%,$(PACKAGES)))
# Four packages at once, so that the compiler has work while a test waits for a timer or a disk.
step-units:
	@$(CACHED_TEST) -p 4 -timeout 5m $(filter-out $(CORE) $(QUICK_SERVERS) $(SOURCE_CHECKS),$(PACKAGES))
# The gateway's tests take longest and leave a processor idle, which the checks of the sources use.
step-one-server:
	@$(MAKE) --no-print-directory -j2 step-new-servers step-worn-servers step-sources
step-new-servers:
	@$(GO_TEST) -timeout 10m $(filter-out $(WORN_PACKAGES),$(QUICK_SERVERS))
step-worn-servers:
	@$(WORN) $(GO_TEST) -timeout 10m -p 1 $(filter $(WORN_PACKAGES),$(QUICK_SERVERS))
step-sources:
	@$(GO_TEST) -timeout 5m $(SOURCE_CHECKS)
step-core:
	@$(WORN) $(GO_TEST) -timeout 10m -parallel 2 $(CORE)

# The longer targets are queues of suites; see test/queue. A suite is one quoted argument. WITHIN, such as 70m, limits a
# queue's time, and RECORD=1 writes the durations by which it orders the tests. make report step-gate LIST=1 only prints the tests.
QUEUE = QUORATE_BUILT='$(CURDIR)/bin' bin/report queue -results $(RESULTS) -since '$(SINCE)' $(if $(WITHIN),-within $(WITHIN) -turn $(TURN)) \
	$(if $(RECORD),-record) $(if $(LIST),-list) --
LONG_SUITES = '$(WORN) -class=long $(WORN_PACKAGES)' '-class=long $(filter-out $(WORN_PACKAGES),$(PACKAGES))' 'make step-raft' 'make step-short-tools'
GENERATED_SUITES = '$(WORN) -class=generated $(PACKAGES)'
# TURN, a number, chooses the newer version of PostgreSQL and the heavy cluster that make test-gate adds, and the order under WITHIN.
TURN ?= 0
# $(call in_turn,WORDS) is one of the words.
in_turn = $(word $(shell echo $$(($(TURN) % $(words $(1)) + 1))),$(1))
GATE_SUITES = $(LONG_SUITES) $(GENERATED_SUITES) \
	'SHORT=1 make step-race-units' 'SHORT=1 make step-race-servers' \
	'SHORT=1 VERSIONS=$(call in_turn,16 17 18) AT_ONCE=1 -cluster make step-versions' \
	'-class=heavy -one=$(TURN) $(PACKAGES)'

# An installation must not fall between the tests of a queue.
postgis: setup
	@test/versions/extensions.sh postgis

long-programs: postgis
	@deploy/setup.sh plpgsql_check
	@deploy/setup.sh iproute2
	@deploy/setup.sh logins
	@deploy/setup.sh pgbackrest

test-long: versions build long-programs ## the other tests that need no foreign program, and upgrades from the oldest and the newest release
	+@$(call steps,step-long)
	@echo 'NOT RUN the tests of the class Heavy: make test-release runs these'

test-generated: versions build postgis ## short forms of the explorer, the log's crash test, the storms of elections and random SQL
	+@$(call steps,step-generated)

test-gate: versions build long-programs ## test-long, test-generated, race, a newer PostgreSQL and a heavy cluster, as one queue
	+@$(call steps,step-gate)

step-long:
	@$(QUEUE) $(LONG_SUITES)
step-generated:
	@$(QUEUE) $(GENERATED_SUITES)
step-gate:
	@$(QUEUE) $(GATE_SUITES)
step-raft:
	@$(STEP) go -C $(CONSENSUS) test -json -count=1 -timeout 10m ./...
step-short-tools:
	@$(STEP) go -C $(TOOLS) test -json -count=1 -timeout 5m -short ./drivers

# WITHOUT names steps to leave out.
RELEASE_STEPS := generating many-statements further-statements differential-mutants values newer-values mixed-values parity standby newer-standby decoding extensions pgvector race-units race-servers release chart tools pools applications clients pgcopydb pglogical upgrades versions many-groups cost speed chaos network packets stalls chaos-mutants
test-release: versions build postgis ## all seeds, the heavy clusters, the race detector, mutants, Jaeger, SeaweedFS, the browser, the chart, drivers, applications, PostgreSQL 16 to 19, and upgrades from all released commits
	deploy/setup.sh browser
	deploy/setup.sh drivers
	+@$(call steps,-j1 --keep-going $(addprefix step-,$(filter-out $(WITHOUT),$(RELEASE_STEPS))))

GENERATING = $(call naming,Generated|Brief)
step-generating:
	@QUORATE_TESTS=generated,release $(GO_TEST) -timeout 60m -p 1 $(GENERATING)
step-many-statements:
	@$(GO_TEST) -timeout 40m -run '^TestDifferential$$' ./test/differential -differential.duration=10m -differential.kills
step-further-statements:
	@$(GO_TEST) -timeout 40m -run '^TestDifferential$$' ./test/differential -differential.duration=5m -differential.kills -differential.database=further
step-differential-mutants:
	@$(GO_TEST) -timeout 1h -run '^TestMutants$$' ./test/differential -differential.mutants
step-values:
	@$(GO_TEST) -timeout 1h ./test/values -values.duration=20m
step-newer-values:
	@bin=$$(test/versions/fetch.sh 18) && QUORATE_POSTGRES_BIN=$$bin $(GO_TEST) -timeout 1h ./test/values -values.duration=20m
step-mixed-values:
	@bin=$$(test/versions/fetch.sh 18) && $(GO_TEST) -timeout 1h ./test/values -values.duration=20m -values.newer=$$bin
step-parity:
	@$(GO_TEST) -timeout 1h ./test/parity -parity.duration=10m -parity.mutants
step-standby:
	@$(GO_TEST) -timeout 90m ./test/standby -standby.duration=10m -standby.mutants
step-newer-standby:
	@bin=$$(test/versions/fetch.sh 18) && QUORATE_POSTGRES_BIN=$$bin $(GO_TEST) -timeout 30m ./test/standby -standby.duration=10m
step-decoding:
	@$(GO_TEST) -timeout 90m -run '^Test(Decoding|ReusedCatalogRows|Mutants)$$' ./test/decoding -decoding.duration=10m -decoding.reuses-for=5m -decoding.mutants \
		-decoding.seed=$$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')
step-extensions:
	@test/versions/extensions.sh pg_partman pg_cron
	@$(GO_TEST) -timeout 2h ./test/extensions -extensions.with=pg_partman,pg_cron -extensions.seeds=5 -extensions.mutants \
		-extensions.seed=$$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')
step-pgvector:
	@bin=$$(test/versions/fetch.sh 18 pgvector) && PATH=$$bin:$$PATH QUORATE_POSTGRES_BIN=$$bin $(GO_TEST) -timeout 2h ./test/extensions \
		-extensions.with=vector -extensions.seeds=3 -extensions.mutants -extensions.seed=$$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')
# step-speed runs all of test/cluster.
step-release:
	@QUORATE_TESTS=heavy,release $(GO_TEST) -timeout 60m -p 1 $(filter-out $(GENERATING) ./test/cluster,$(call naming,Heavy|Release))
step-tools:
	@$(STEP) go -C $(TOOLS) test -json -count=1 -timeout 30m -p 1 -skip '^TestPools$$' ./...
step-pools:
	@$(STEP) go -C $(TOOLS) test -json -count=1 -timeout 60m ./pools -pools
step-applications:
	@$(GO_TEST) -timeout 60m ./test/applications -applications
step-clients:
	@$(GO_TEST) -timeout 30m ./test/clients -clients
step-pgcopydb:
	@deploy/setup.sh pgcopydb
	@$(GO_TEST) -timeout 20m -run '^TestPgcopydb$$' ./test/cluster -pgcopydb=pgcopydb
step-pglogical:
	@deploy/setup.sh pglogical
	@$(GO_TEST) -timeout 5m -run '^TestSubscriptionOfPglogicalIsRefused$$' ./replication/catalog
step-upgrades:
	@$(GO_TEST) -timeout 60m ./test/upgrade -upgrade.release
step-many-groups:
	@$(GO_TEST) -timeout 15m -run '^TestManyGroups$$' ./paxosgroup/runner -groups 1000
step-cost:
	@deploy/setup.sh valgrind
	@go run ./test/cost -all
step-speed:
	@$(GO_TEST) -timeout 2h -parallel 1 ./test/cluster -speed -mistakes.all
step-chaos:
	@$(GO_TEST) -timeout 2h ./test/chaos -chaos.release
step-network:
	@deploy/setup.sh iproute2
	@$(GO_TEST) -timeout 1h ./test/network -network.all
step-packets:
	@deploy/setup.sh iproute2
	@$(GO_TEST) -timeout 1h -run '^TestPackets$$' ./test/chaos -chaos.packets
step-stalls:
	@$(GO_TEST) -timeout 1h -run '^TestStalls$$' ./test/chaos -chaos.stalls
step-chaos-mutants:
	@$(GO_TEST) -timeout 5h -run '^TestMutants$$' ./test/chaos -chaos.mutants

# On the newest minor release of each; see test/versions/fetch.sh. SHORT=1: the set that CI runs.
VERSIONS ?= 16 17 18 19
test-versions: setup build report ## SQL, replay, roles and repairs on PostgreSQL 16 to 19
	+@$(call steps,step-versions)

step-versions:
	@test/versions/run.sh $(RESULTS) $(if $(filter 1,$(SHORT)),short,full) $(VERSIONS)

# The tests without PostgreSQL, and those of the gateway and of capture. The pure packages have one goroutine.
# SHORT=1: without the slowest tests, as CI runs it.
# $(call race_classes,CLASS) adds a class to the quick one, unless the run is short.
race_classes = QUORATE_TESTS=quick$(if $(filter 1,$(SHORT)),,$(COMMA)$(1))
COMMA := ,
RACE_UNITS = ./paxosgroup/runner ./paxosgroup/peer ./paxosgroup/slotlog ./replication/feed $(filter ./tracing%,$(PACKAGES)) \
	$(addprefix ./sidecar/gateway/,databasecommand earlycommit localserver lookup notify results routing) \
	$(filter-out $(foreach name,gateway shard/restore cluster/role cluster/ledger cluster/placement,./sidecar/$(name) ./sidecar/$(name)/%),$(filter ./sidecar%,$(PACKAGES)))
race: versions ## the race detector, on the packages where goroutines meet
	+@$(call steps,-j1 step-race-units step-race-servers)

step-race-units:
	@$(call race_classes,generated) $(GO_TEST) -race -short -timeout 10m $(RACE_UNITS)
step-race-servers:
	@$(call race_classes,long) $(GO_TEST) -race -timeout 10m ./sidecar/gateway ./replication/capture

RACE_ALL = $(filter $(foreach name,deploy paxosgroup replication sidecar snapshot tracing,./$(name)%),$(PACKAGES))
race-all: versions ## the race detector, on all tests of the product's packages
	+@$(call steps,step-race-all)

step-race-all:
	@$(GO_TEST) -race -timeout 45m $(RACE_ALL)

# Without a container engine. Helm and the API server come from conda-forge; see test/kubernetes/fetch.sh.
test-chart: setup report ## the Helm chart: drawn values, rendered regions as processes, and a real API server
	+@$(call steps,step-chart)

step-chart:
	@$(GO_TEST) -timeout 30m ./test/kubernetes -kubernetes.server
