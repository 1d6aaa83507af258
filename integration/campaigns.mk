# The campaigns and benchmarks that take too long for `make test`. The Makefile includes this file.

ROUNDS ?= 200
SEEDS ?= 10000
SEED ?= 1
TIME ?= 60

kill-loop clean-loop power-loop commit-loop transaction-loop cluster-loop failover bench bench-compaction: setup-faults
failover bench bench-compaction: setup-clients

##@ Compatibility campaigns

# CELLS=sarama/scram selects some pairs.
compat-secure: ## Run every stock client over TLS and with each SASL mechanism [CELLS]
	integration/setup.sh clients gssapi
	KELDA_TEST_CELLS='$(CELLS)' integration/test.sh --workspace --test security -- --nocapture --test-threads 2 clients::matrix::

clickhouse-test debezium-test quix-test: $(if $(KELDA_BIN),,build) ## Install that application and check its results [KELDA_BIN]
	integration/setup.sh $(@:-test=)
	integration/apps/run.sh $(@:-test=) "$(RELEASE_BIN)"

seaweedfs-test: ## Run the S3 tests of tiered storage on SeaweedFS instead of MinIO
	KELDA_TEST_S3=seaweedfs integration/test.sh --workspace --test tiered -- operator::s3::

# SEQUENCES=17 replays one seed and prints its requests and responses.
SEQUENCES ?= 0-2000
differential: ## Compare Kelda's and Kafka's responses to seeded requests [SEQUENCES]
	KELDA_TEST_SEQUENCES=$(SEQUENCES) integration/test.sh --workspace --test interop -- --nocapture differential::kelda_responds

ACL_SETS ?= 0-1000
acl-differential: ## Compare Kelda and Kafka under random ACL sets [ACL_SETS]
	for everyone in false true; do KELDA_TEST_ACL_SETS=$(ACL_SETS) KELDA_TEST_ALLOW_EVERYONE=$$everyone \
	  integration/test.sh --workspace --test security -- --nocapture authorization::kafka:: || exit; done

KAFKA_RELEASES = 3.9.1 4.0.0 4.1.2 4.2.2 4.3.2 4.4.0
MIGRATIONS ?= $(KAFKA_RELEASES) $(foreach variant,separate dynamic killed,3.9.1:$(variant) 4.4.0:$(variant)) 4.3.1:tiered
migration-test: setup-clients ## Replace each Kafka release under load, and roll back [MIGRATIONS]
	for case in $(MIGRATIONS); do KAFKA_VERSION=$${case%%:*} integration/kafka/kafka.sh classes || exit; done
	KELDA_MIGRATIONS="$(MIGRATIONS)" integration/test.sh --workspace --test migration -- rolling --nocapture

# The old binary is KELDA_BEFORE, or else each commit in RELEASE, which is built once.
# `--test tidy` shares the build with `make test`.
RELEASE ?= fb66e2a 26cfba5 504feda
BEFORE = $(or $(KELDA_BEFORE),$(RELEASE:%=$(BUILD_DIR)/released/%/kelda))
upgrade-test: ROUNDS = 1
upgrade-test: setup-faults setup-clients $(BEFORE) ## Upgrade from each release under load, and go back [RELEASE]
	$(CARGO) build --locked --workspace --features integration/live,integration/kafka --bin kelda --bin killloop --test tidy
	for before in $(BEFORE); do \
	  KELDA_BEFORE=$$before KELDA_BIN="$${KELDA_BIN:-$(BUILD_DIR)/debug/kelda}" $(BUILD_DIR)/debug/killloop $(ROUNDS) $(SEED) upgrade || exit; \
	done

$(BUILD_DIR)/released/%/kelda:
	mkdir -p $(@D)/source
	git archive $* | tar -x -C $(@D)/source
	cd $(@D)/source && CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 $(CARGO) build --locked -p broker --bin kelda --target-dir target
	mv $(@D)/source/target/debug/kelda $@
	rm -rf $(@D)/source

##@ Simulation and fuzzing

sim: sim-brokers sim-tiered ## Simulate logs, transactions, replicas, quorums and whole nodes [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(CARGO) test --release --locked -p storage -- power_loss journal_crash compaction_model
	KELDA_SEEDS=0-$(SEEDS) $(CARGO) test --release --locked -p broker --lib -- transactions_are_atomic replica::sim
	KELDA_SEEDS=0-$(SEEDS) $(CARGO) test --release --locked -p controller --lib -- quorums_agree controllers_fail_over

sim-brokers: ## Simulate three nodes under compound faults [SEEDS]
	KELDA_SEEDS=0-$(SEEDS) $(CARGO) test --profile sim --locked -p broker --lib -- brokers_keep --nocapture

sim-tiered: ## Simulate three nodes with a faulty object store [SEEDS]
	KELDA_SEEDS=0-$(SEEDS) $(CARGO) test --profile sim --locked -p broker --lib -- both_tiers_keep --nocapture

sim-mutations: ## Disable each safeguard in turn; the simulation must find the fault
	KELDA_SIM_MUTATIONS=all $(CARGO) test --profile sim --locked -p broker --lib -- a_disabled_safeguard --nocapture

# A zstd stream may ask for a window of 128 MiB.
fuzz: ## Fuzz each parser; needs nightly Rust and cargo-fuzz [TIME]
	cd integration && for target in $$(cargo +nightly fuzz list); do \
	  mkdir -p fuzz/corpus/$$target; seeds=; dict=; \
	  if [ -d fuzz/seeds/$$target ]; then seeds=fuzz/seeds/$$target; dict=-dict=fuzz/dictionaries/$$target.dict; fi; \
	  cargo +nightly fuzz run $$target fuzz/corpus/$$target $$seeds -- $$dict \
	    -max_total_time=$(TIME) -rss_limit_mb=1024 -malloc_limit_mb=160 -timeout=10 || exit 1; \
	done
	PROPTEST_CASES=$$(($(TIME) * 2000)) $(CARGO) test --profile sim --locked -p broker --lib -- security::login

##@ Faults on real processes

kill-loop: ## Kill a broker under load [ROUNDS]
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS)

clean-loop: ## Kill a broker during compaction [ROUNDS]
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) 1 clean

commit-loop: ## Kill a broker during offset commits and rebalances [ROUNDS]
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) 1 commits

transaction-loop: ## Kill a broker and its clients during transactions [ROUNDS]
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) 1 transactions

schema-kill-loop: $(if $(KELDA_BIN),,build) ## Kill the leader of _schemas during concurrent registrations [ROUNDS]
	KELDA_BIN="$(RELEASE_BIN)" KELDA_TEST_ROUNDS=$(ROUNDS) integration/test.sh --workspace --test schemas -- --nocapture leader_kills::

power-loop: ## Simulate power losses of a broker's disk; needs root [ROUNDS]
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) 1 power

# A third of the episodes each have several faults at once (EPISODES=faults), an operator
# (EPISODES=operator; PROCEDURE=NAME selects one), and bad name servers with moving addresses
# (EPISODES=names). EPISODES=cluster has one fault at a time. Network and disk faults need root.
EPISODES ?= compound
cluster-loop: ## Run faults and operator procedures on three nodes [ROUNDS SEED EPISODES]
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) $(SEED) $(EPISODES) $(PROCEDURE)

balance-cycle: ## Grow from 3 to 5 brokers and back, and kill the controller [PARTITIONS]
	KELDA_TEST_PARTITIONS=$(or $(PARTITIONS),1000) integration/test.sh --workspace --test balance -- --nocapture cycle::

recreate-loop: ROUNDS = 1000
recreate-loop: ## Delete and recreate a topic on four cores [ROUNDS]
	KELDA_TEST_ROUNDS=$(ROUNDS) integration/test.sh --workspace --test faults -- --nocapture identity::recreating

# CELLS=timeindex runs the cells whose names contain that text.
damage-matrix: $(if $(KELDA_BIN),,build) ## Damage each kind of file in each way [CELLS SEED]
	KELDA_BIN="$${KELDA_BIN:-$${CARGO_TARGET_DIR:-target}/release/kelda}" \
	  KELDA_TEST_CELLS='$(CELLS)' KELDA_TEST_SEED=$(SEED) integration/test.sh --workspace --test faults -- --nocapture --test-threads 4 matrix::

##@ Benchmarks

bench: ## Compare Kelda with Kafka, and regenerate docs/bench/README.md [BENCH]
	$(CARGO) build --release --locked -p broker -p integration --bin kelda --bin bench
	"$${CARGO_TARGET_DIR:-target}/release/bench" $(BENCH)

BENCH_BEFORE ?= $(BUILD_DIR)/released/26cfba5/optimized/kelda
bench-store: setup-faults setup-clients $(BENCH_BEFORE) ## Measure large batches and reads from the disk [BENCH]
	$(CARGO) build --release --locked -p broker -p integration --bin kelda --bin bench
	"$(BUILD_DIR)/release/bench" --before "$(BENCH_BEFORE)" $(BENCH)

bench-tiered: setup-faults setup-clients $(BENCH_BEFORE) ## Measure tiered storage against Aiven's plugin and on MinIO [BENCH]
	$(CARGO) build --release --locked -p broker -p integration --bin kelda --bin bench
	"$(BUILD_DIR)/release/bench" --tiered --before "$(BENCH_BEFORE)" $(BENCH)

bench-schemas: $(if $(KELDA_BIN),,build) setup-faults $(BENCH_BEFORE) ## Measure the schema registry and id validation [BENCH]
	$(CARGO) build --locked --workspace --features integration/live,integration/kafka --bin schemabench --test tidy
	KELDA_BIN="$(RELEASE_BIN)" "$(BUILD_DIR)/debug/schemabench" "$(BENCH_BEFORE)" $(BENCH)

$(BUILD_DIR)/released/%/optimized/kelda:
	mkdir -p $(@D)/source
	git archive $* | tar -x -C $(@D)/source
	cd $(@D)/source && $(CARGO) build --release --locked -p broker --bin kelda --target-dir target
	mv $(@D)/source/target/release/kelda $@
	rm -rf $(@D)/source

bench-catalog: ## Measure lookups among a million remote segments
	$(CARGO) bench --locked -p kelda-tiered --bench catalog

# GROWTH=NAME,... selects rows.
bench-growth: $(if $(KELDA_BIN),,build) setup-faults setup-clients ## Measure how costs grow with the cluster [GROWTH]
	$(CARGO) build --locked --workspace --features integration/live,integration/kafka --bin growth --test tidy
	KELDA_BIN="$(RELEASE_BIN)" GROWTH='$(GROWTH)' "$(BUILD_DIR)/debug/growth"

bench-compaction: ## Compare the cost of compaction with Kafka's
	$(CARGO) build --release --locked -p broker --bin kelda
	KAFKA_HEAP_OPTS="-Xmx1G -Xms1G" $(CARGO) run --release --locked -p integration --bin compaction

bench-console: setup-faults ## Measure the web console's response times and memory [PARTITIONS]
	$(CARGO) build --release --locked -p broker -p integration --bin kelda --bin console
	KELDA_BIN="$(BUILD_DIR)/release/kelda" "$(BUILD_DIR)/release/console" $(PARTITIONS)

bench-plan: ## Time the reassignment planner on 100,000 partitions
	$(CARGO) bench --locked -p kelda-balance --bench plan

# PARTITIONS=100000 times a controller failover and a broker's start with that many partitions.
# PARTITIONS=10000 REAL=real times the leader elections of three real nodes.
failover: ROUNDS = 10
failover: ## Measure how long a producer waits after a failure; needs root [ROUNDS]
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin failover -- $(ROUNDS) $(PARTITIONS) $(REAL)
