# One word for each thing one does here. `make verify` changes nothing, `make fix` does.
# FILE=server.properties make run; ROUNDS=200 make kill-loop; SEEDS=10000 make sim; TIME=600 make fuzz

CARGO ?= cargo
ROUNDS ?= 200
SEEDS ?= 10000
TIME ?= 60
SEED ?= 1
EPISODES ?= compound
# shellcheck runs on every shell script except these, which predate it.
UNLINTED = *.rs *.md $(addprefix docker/etc/confluent/docker/,configure ensure launch run) \
  integration/compat/kcat/run integration/compat/tools/run integration/kafka/kafka.sh

.PHONY: run build test test-unit compat compat-kafka compat-docs verify fix bench bench-compaction sim kill-loop clean-loop power-loop fuzz commit-loop transaction-loop cluster-loop failover
.PHONY: setup setup-faults setup-clients setup-packages setup-kubernetes recreate-loop damage-matrix

# Uses the profile `quick`. target/release/kelda links to that binary until `make build` replaces it.
run:
	$(CARGO) build --profile quick --locked -p broker --bin kelda
	@mkdir -p "$(BUILD_DIR)/release"
	@test -e "$(BUILD_DIR)/release/kelda" || ln -sf ../quick/kelda "$(BUILD_DIR)/release/kelda"
	exec "$(BUILD_DIR)/quick/kelda" serve $(FILE)

build:
	$(CARGO) build --release --locked -p broker --bin kelda

# The tarball, the .deb and their checksums, in target/dist. KELDA_BIN names a prebuilt binary.
.PHONY: dist dist-test install-test helm-test
RELEASE_BIN = $(or $(KELDA_BIN),$(BUILD_DIR)/release/kelda)
dist: $(if $(KELDA_BIN),,build)
	broker/dist/build.sh "$(RELEASE_BIN)" "$(BUILD_DIR)/dist"

# Installs each package outside the checkout and runs a broker for kcat. The .deb needs root.
dist-test: dist setup-packages
	integration/packages/install.sh tarball "$(BUILD_DIR)/dist"
	integration/packages/install.sh deb "$(BUILD_DIR)/dist"

# The same for `cargo install --git` of the last commit, which is a full release build.
install-test: setup-packages
	CARGO=$(CARGO) integration/packages/install.sh git "file://$(CURDIR)"

# Installs the Helm chart into a real Kubernetes control plane, and runs its pods' commands as processes.
helm-test: $(if $(KELDA_BIN),,build) setup-packages setup-kubernetes
	KELDA_BIN="$(RELEASE_BIN)" integration/packages/chart.sh

# Everything: the crates' own tests and the tests across crates, with stock clients, against the kelda binary.
test:
	integration/test.sh

# The tests that need no Java and no broker process.
test-unit:
	integration/test.sh --unit

# The tests with real processes and stock clients alone, against kelda or against Apache Kafka.
compat:
	integration/test.sh -p integration

compat-kafka:
	KELDA_TEST_BROKER=kafka integration/test.sh -p integration

# Every stock client over TLS and with each SASL mechanism. CELLS=sarama/scram selects some pairs.
.PHONY: compat-secure
compat-secure:
	integration/setup.sh clients gssapi
	KELDA_TEST_CELLS='$(CELLS)' integration/test.sh --workspace --test security -- --nocapture --test-threads 2 clients::matrix::

# Runs every stock client against both, records what they say, and writes docs/compat.md of it.
compat-docs:
	KELDA_TEST_BROKER=kafka UPDATE_GOLDEN=1 integration/test.sh -p integration --test clients -- compat:: --skip the_page
	UPDATE_GOLDEN=1 integration/test.sh -p integration --test clients -- compat:: --skip the_page
	UPDATE_GOLDEN=1 integration/test.sh -p integration --test clients -- compat::the_page

# Installs everything in advance. Each target also installs what it needs.
setup:
	integration/setup.sh lint runner faults clients packages minio downloads

setup-faults setup-clients setup-packages setup-kubernetes:
	integration/setup.sh $(@:setup-%=%)

kill-loop clean-loop power-loop commit-loop transaction-loop cluster-loop failover bench bench-compaction: setup-faults
failover bench bench-compaction: setup-clients

verify:
	integration/setup.sh lint clients
	integration/lint.sh
	git grep -lzE --untracked '^#!/.*\b(ba)?sh$$' -- $(UNLINTED:%=':!%') | xargs -0 shellcheck
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --features integration/live,integration/kafka --locked -- -D warnings
	PATH=$$PATH:$${KELDA_CACHE:-$${XDG_CACHE_HOME:-$$HOME/.cache}/kelda}/cargo-deny/bin; \
	if command -v cargo-deny > /dev/null; then $(CARGO) deny check bans licenses sources; else echo "cargo-deny is not installed: skipped"; fi

fix:
	$(CARGO) fmt --all
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged

# Apache Kafka and kelda side by side, on this machine, into docs/bench: half an hour; BENCH=--quick for a glance.
bench:
	$(CARGO) build --release --locked -p broker -p integration --bin kelda --bin bench
	"$${CARGO_TARGET_DIR:-target}/release/bench" $(BENCH)

# Power losses at random moments of random loads, random lives of a compacted log, random histories of transactions, replicas and
# quorums under faults: every seed is a run of its own, and always the same one.
sim: sim-brokers sim-tiered
	KELDA_SEEDS=$(SEEDS) $(CARGO) test --release --locked -p storage -- power_loss journal_crash compaction_model
	KELDA_SEEDS=0-$(SEEDS) $(CARGO) test --release --locked -p broker --lib -- transactions_are_atomic replica::sim
	KELDA_SEEDS=0-$(SEEDS) $(CARGO) test --release --locked -p controller --lib -- quorums_agree controllers_fail_over

# Three whole nodes under compound faults: docs/simulation.md.
.PHONY: sim-brokers sim-tiered sim-mutations
sim-brokers:
	KELDA_SEEDS=0-$(SEEDS) $(CARGO) test --profile sim --locked -p broker --lib -- brokers_keep --nocapture

# The same nodes with tiered storage and a faulty object store.
sim-tiered:
	KELDA_SEEDS=0-$(SEEDS) $(CARGO) test --profile sim --locked -p broker --lib -- both_tiers_keep --nocapture

# Disables each safeguard in turn, and fails unless the simulation finds the resulting fault.
sim-mutations:
	KELDA_SIM_MUTATIONS=all $(CARGO) test --profile sim --locked -p broker --lib -- a_disabled_safeguard --nocapture

# Every parser under libFuzzer, one after another, TIME seconds each; needs a nightly compiler and cargo-fuzz.
# A stream of zstd may ask for a window of 128 MiB.
fuzz:
	cd integration && for target in $$(cargo +nightly fuzz list); do \
	  cargo +nightly fuzz run $$target -- -max_total_time=$(TIME) -rss_limit_mb=1024 -malloc_limit_mb=160 -timeout=10 || exit 1; \
	done
	PROPTEST_CASES=$$(($(TIME) * 2000)) $(CARGO) test --profile sim --locked -p broker --lib -- security::login

# Rounds of kill -9 while logs are compacted.
clean-loop:
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) 1 clean

# The same 5 GB compacted by Apache Kafka and by Kelda: what it costs each.
bench-compaction:
	$(CARGO) build --release --locked -p broker --bin kelda
	KAFKA_HEAP_OPTS="-Xmx1G -Xms1G" $(CARGO) run --release --locked -p integration --bin compaction

# Large batches and cold reads, against Apache Kafka and the release BENCH_BEFORE: docs/bench/store.md.
.PHONY: bench-store
BENCH_BEFORE ?= $(BUILD_DIR)/released/26cfba5/optimized/kelda
bench-store: setup-faults setup-clients $(BENCH_BEFORE)
	$(CARGO) build --release --locked -p broker -p integration --bin kelda --bin bench
	"$(BUILD_DIR)/release/bench" --before "$(BENCH_BEFORE)" $(BENCH)

# Tiered storage, against Apache Kafka with Aiven's plugin and against MinIO: docs/bench/tiered.md.
.PHONY: bench-tiered
bench-tiered: setup-faults setup-clients $(BENCH_BEFORE)
	$(CARGO) build --release --locked -p broker -p integration --bin kelda --bin bench
	"$(BUILD_DIR)/release/bench" --tiered --before "$(BENCH_BEFORE)" $(BENCH)

$(BUILD_DIR)/released/%/optimized/kelda:
	mkdir -p $(@D)/source
	git archive $* | tar -x -C $(@D)/source
	cd $(@D)/source && $(CARGO) build --release --locked -p broker --bin kelda --target-dir target
	mv $(@D)/source/target/release/kelda $@
	rm -rf $(@D)/source

# The cost of each operation as the cluster grows: docs/bench/growth.md. GROWTH=NAME,... selects rows.
.PHONY: bench-growth
bench-growth: $(if $(KELDA_BIN),,build) setup-faults setup-clients
	$(CARGO) build --locked --workspace --features integration/live,integration/kafka --bin growth --test tidy
	KELDA_BIN="$(RELEASE_BIN)" GROWTH='$(GROWTH)' "$(BUILD_DIR)/debug/growth"

# The response times of the web console at PARTITIONS partitions, and its memory while unused.
.PHONY: bench-console
bench-console: setup-faults
	$(CARGO) build --release --locked -p broker -p integration --bin kelda --bin console
	KELDA_BIN="$(BUILD_DIR)/release/kelda" "$(BUILD_DIR)/release/console" $(PARTITIONS)

# Rounds of kill -9 while offsets are committed and groups rebalance.
commit-loop:
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) 1 commits

# Three brokers, broken ROUNDS times in every way that processes and, as root, networks break.
# A third of the episodes each have several faults at once (EPISODES=faults), an operator
# (EPISODES=operator; PROCEDURE=NAME selects one), and bad name servers with moving addresses
# (EPISODES=names). EPISODES=cluster has one fault at a time.
cluster-loop:
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) $(SEED) $(EPISODES) $(PROCEDURE)

# Upgrades three nodes one by one under load, and back. The old binary is KELDA_BEFORE, or else
# each commit in RELEASE, which is built once. `--test tidy` shares the build with `make test`.
RELEASE ?= fb66e2a 26cfba5
BUILD_DIR = $(abspath $(or $(CARGO_TARGET_DIR),target))
BEFORE = $(or $(KELDA_BEFORE),$(RELEASE:%=$(BUILD_DIR)/released/%/kelda))
.PHONY: upgrade-test
upgrade-test: ROUNDS = 1
upgrade-test: setup-faults setup-clients $(BEFORE)
	$(CARGO) build --locked --workspace --features integration/live,integration/kafka --bin kelda --bin killloop --test tidy
	for before in $(BEFORE); do \
	  KELDA_BEFORE=$$before KELDA_BIN="$${KELDA_BIN:-$(BUILD_DIR)/debug/kelda}" $(BUILD_DIR)/debug/killloop $(ROUNDS) $(SEED) upgrade || exit; \
	done

# Replaces each Kafka release with Kelda under load and rolls back. MIGRATIONS selects the cases.
KAFKA_RELEASES = 3.9.1 4.0.0 4.1.2 4.2.2 4.3.2 4.4.0
MIGRATIONS ?= $(KAFKA_RELEASES) $(foreach variant,separate dynamic killed,3.9.1:$(variant) 4.4.0:$(variant)) 4.3.1:tiered
.PHONY: migration-test
migration-test: setup-clients
	for case in $(MIGRATIONS); do KAFKA_VERSION=$${case%%:*} integration/kafka/kafka.sh classes || exit; done
	KELDA_MIGRATIONS="$(MIGRATIONS)" integration/test.sh --workspace --test migration -- rolling --nocapture

$(BUILD_DIR)/released/%/kelda:
	mkdir -p $(@D)/source
	git archive $* | tar -x -C $(@D)/source
	cd $(@D)/source && CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 $(CARGO) build --locked -p broker --bin kelda --target-dir target
	mv $(@D)/source/target/debug/kelda $@
	rm -rf $(@D)/source

# Compares the responses of Apache Kafka and Kelda to seeded request sequences: docs/compat.md.
# SEQUENCES=17 replays one seed and prints its requests and responses.
SEQUENCES ?= 0-2000
.PHONY: differential
differential:
	KELDA_TEST_SEQUENCES=$(SEQUENCES) integration/test.sh --workspace --test interop -- --nocapture differential::kelda_responds

# Compares Kelda with Apache Kafka under the random ACL sets with these seeds, with both defaults.
ACL_SETS ?= 0-1000
.PHONY: acl-differential
acl-differential:
	for everyone in false true; do KELDA_TEST_ACL_SETS=$(ACL_SETS) KELDA_TEST_ALLOW_EVERYONE=$$everyone \
	  integration/test.sh --workspace --test security -- --nocapture authorization::kafka:: || exit; done

# Grows a cluster with PARTITIONS partitions from 3 to 5 brokers and back under load, and kills the controller each way.
.PHONY: balance-cycle bench-plan
balance-cycle:
	KELDA_TEST_PARTITIONS=$(or $(PARTITIONS),1000) integration/test.sh --workspace --test balance -- --nocapture cycle::

# Times the reassignment planner on 100,000 partitions.
bench-plan:
	$(CARGO) bench --locked -p kelda-balance --bench plan

# Measures the memory, load time and lookups of a million remote segments.
.PHONY: bench-catalog
bench-catalog:
	$(CARGO) bench --locked -p kelda-tiered --bench catalog

# Runs the S3 tests of tiered storage on SeaweedFS. `make test` runs them on MinIO.
.PHONY: seaweedfs-test
seaweedfs-test:
	KELDA_TEST_S3=seaweedfs integration/test.sh --workspace --test tiered -- operator::s3::

# Deletes and recreates a topic ROUNDS times on a broker with four cores.
recreate-loop: ROUNDS = 1000
recreate-loop:
	KELDA_TEST_ROUNDS=$(ROUNDS) integration/test.sh --workspace --test faults -- --nocapture identity::recreating

# Every kind of file, damaged in every way. CELLS=timeindex runs the cells whose names contain that text.
damage-matrix: $(if $(KELDA_BIN),,build)
	KELDA_BIN="$${KELDA_BIN:-$${CARGO_TARGET_DIR:-target}/release/kelda}" \
	  KELDA_TEST_CELLS='$(CELLS)' KELDA_TEST_SEED=$(SEED) integration/test.sh --workspace --test faults -- --nocapture --test-threads 4 matrix::

# How long a stock producer waits when a leader or the active controller of three nodes fails, as root; with PARTITIONS=100000 how long
# the next controller and a broker's start take with so many; with PARTITIONS=10000 REAL=real how long three real nodes elect leaders.
failover: ROUNDS = 10
failover:
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin failover -- $(ROUNDS) $(PARTITIONS) $(REAL)

# Histories of transactions while the broker, its clients and their answers get lost: each is checked.
transaction-loop:
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) 1 transactions

# As root: the power of the broker's disk is cut each time.
power-loop:
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS) 1 power

kill-loop:
	$(CARGO) build --release --locked -p broker --bin kelda
	$(CARGO) run --release --locked -p integration --bin killloop -- $(ROUNDS)
