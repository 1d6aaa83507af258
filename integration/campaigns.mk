# The campaigns and benchmarks that take too long for `make test-all`. The Makefile includes this file.

ROUNDS ?= 200
SEEDS ?= 10000
SEED ?= 1
TIME ?= 60

# Campaigns use the profile `optimized`, and benchmarks `release`. PROFILE overrides both.
PROFILE =
CAMPAIGN_PROFILE = $(or $(PROFILE),optimized)
BENCH_PROFILE = $(or $(PROFILE),release)
# $(call broker_in,PROFILE) is the broker under test, and $(call campaign_in,PROFILE) runs the driver.
broker_in = $(abspath $(or $(KELDA_BIN),$(BUILD_DIR)/$(1:dev=debug)/kelda))
campaign_in = KELDA_BIN="$(call broker_in,$1)" "$(BUILD_DIR)/$(1:dev=debug)/campaign"
CAMPAIGN = $(call campaign_in,$(CAMPAIGN_PROFILE))
BENCHMARK = $(call campaign_in,$(BENCH_PROFILE))
LIVE_TESTS = integration/test.sh --workspace --test live --
# `--test tidy` shares the build with `make test`.
BUILD_TEST_BINARIES = $(CARGO) build --locked --workspace --features integration/live,integration/kafka --bin kelda --bin campaign --test tidy
SIM_TESTS = $(CARGO) test --profile sim --locked -p broker -p controller -p kelda-coordinator -p storage --lib --

.PHONY: campaign-binaries bench-binaries
campaign-binaries bench-binaries: setup-faults
	$(CARGO) build --profile $(if $(filter bench-%,$@),$(BENCH_PROFILE),$(CAMPAIGN_PROFILE)) $(PACKAGES) \
	  --bin campaign $(if $(KELDA_BIN),,--bin kelda)

##@ Compatibility campaigns

# CELLS=sarama/scram selects some pairs.
compat-secure: ## Run every stock client over TLS and with each SASL mechanism [CELLS]
	integration/setup.sh clients gssapi
	KELDA_TEST_CELLS='$(CELLS)' $(LIVE_TESTS) --nocapture --test-threads 2 security::clients::matrix::

# CLIENTS='sarama kcat' selects clients of compat/load.tsv, and BROKER is kelda or kafka.
# The defaults are all clients, both brokers, RESTARTS=3, ELECTIONS=200, OFFSETS=1000000 and PAUSE_MS=1000.
client-restarts: campaign-binaries setup-clients ## Compare the stock clients' errors with Kafka's, under restarts and elections [CLIENTS BROKER RESTARTS ELECTIONS OFFSETS PAUSE_MS]
	$(CAMPAIGN) client-restarts clients='$(CLIENTS)' broker=$(BROKER) \
	  restarts=$(RESTARTS) elections=$(ELECTIONS) offsets=$(OFFSETS) pause=$(PAUSE_MS)

clickhouse-test debezium-test iceberg-test quix-test: $(if $(KELDA_BIN),,build) ## Install that application and check its results [KELDA_BIN]
	integration/setup.sh $(@:-test=)
	integration/apps/run.sh $(@:-test=) "$(RELEASE_BIN)"

seaweedfs-test: ## Run the S3 tests of tiered storage on SeaweedFS instead of MinIO
	KELDA_TEST_S3=seaweedfs $(LIVE_TESTS) tiered::operator::s3::

# SEQUENCES=17 replays one seed and prints its requests and responses.
SEQUENCES ?= 0-2000
differential: ## Compare Kelda's and Kafka's responses to seeded requests [SEQUENCES]
	KELDA_TEST_SEQUENCES=$(SEQUENCES) $(LIVE_TESTS) --nocapture interop::differential::kelda_responds

ACL_SETS ?= 0-1000
acl-differential: ## Compare Kelda and Kafka under random ACL sets [ACL_SETS]
	for everyone in false true; do KELDA_TEST_ACL_SETS=$(ACL_SETS) KELDA_TEST_ALLOW_EVERYONE=$$everyone \
	  $(LIVE_TESTS) --nocapture security::authorization::kafka:: || exit; done

KAFKA_RELEASES = 3.9.1 4.0.0 4.1.2 4.2.2 4.3.2 4.4.0
MIGRATIONS ?= $(KAFKA_RELEASES) $(foreach variant,separate dynamic killed,3.9.1:$(variant) 4.4.0:$(variant)) 4.3.1:tiered
migration-test: setup-clients ## Replace each Kafka release under load, and roll back [MIGRATIONS]
	for case in $(MIGRATIONS); do KAFKA_VERSION=$${case%%:*} integration/kafka/kafka.sh classes || exit; done
	KELDA_TEST_MIGRATIONS="$(MIGRATIONS)" $(LIVE_TESTS) --nocapture migration::rolling

SOURCES ?= 2.1.1 2.8.2 3.9.1 4.4.0
mirror-test: setup-clients ## Move applications from each Kafka release through a mirror, and back [SOURCES]
	for version in $(filter-out 4.%,$(SOURCES)); do integration/kafka/zookeeper.sh fetch $$version || exit; done
	KELDA_TEST_MIRROR_SOURCES="$(SOURCES)" $(LIVE_TESTS) --nocapture mirror::kafka::

TOPICS ?= 1000
ACLS ?= 20000
mirror-waves-test: ## Move from three Kafka brokers in three waves, and return while they restart [TOPICS ACLS]
	integration/setup.sh kafka
	KELDA_TEST_MIRROR_TOPICS=$(TOPICS) KELDA_TEST_MIRROR_ACLS=$(ACLS) $(LIVE_TESTS) --nocapture mirror::waves::

# The old binary is KELDA_BEFORE, or else each commit in RELEASE, which is built once.
RELEASE ?= fb66e2a 26cfba5 504feda fba3144 4f824556 611f73e0 c3a7280d
BEFORE = $(or $(KELDA_BEFORE),$(RELEASE:%=$(BUILD_DIR)/released/%/kelda))
upgrade-test: ROUNDS = 1
upgrade-test: setup-faults setup-clients $(BEFORE) ## Upgrade from each release under load, and go back [RELEASE KELDA_BEFORE]
	$(BUILD_TEST_BINARIES)
	for before in $(BEFORE); do \
	  KELDA_BEFORE=$$before KELDA_BIN="$${KELDA_BIN:-$(BUILD_DIR)/debug/kelda}" $(BUILD_DIR)/debug/campaign killloop $(ROUNDS) $(SEED) upgrade || exit; \
	done

# $(call build_commit,DIRECTORY OF THE PROFILE,ENVIRONMENT) builds the target from the commit in its path.
# An empty RUSTFLAGS keeps this tree's `.cargo` from applying to a commit that has none.
define build_commit
mkdir -p $(@D)/source
git archive $* | tar -x -C $(@D)/source
cd $(@D)/source && { [ -e .cargo ] || export RUSTFLAGS="$$RUSTFLAGS"; } && \
  $2 $(CARGO) build $(if $(filter release,$1),--release) --locked -p broker --bin kelda --target-dir target
mv $(@D)/source/target/$1/kelda $@
rm -rf $(@D)/source
endef

$(BUILD_DIR)/released/%/kelda:
	$(call build_commit,debug,CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0)

##@ Simulation and fuzzing

# SEEDS is a count, or FIRST-END. `tests/tidy.rs` checks that these targets have every simulation.
sim: sim-storage sim-groups sim-quorum sim-scripts sim-brokers sim-tiered sim-backup sim-registry sim-mirror sim-isolation sim-space sim-links sim-elections sim-tasks sim-replay ## Run every simulation [SEEDS]

sim-storage: ## Simulate crashes of logs, journals and log directories [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) power_loss journal_crash directory_crash compaction_model copy_model patch_model

sim-groups: ## Simulate the coordinators of groups and transactions [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) classic_histories consumer_histories streams_histories transactions_are_atomic

sim-quorum: ## Simulate replicas, the metadata quorum and controller failovers [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) replicas_agree quorums_agree controllers_fail_over

sim-scripts: ## Simulate three nodes in each scripted scenario [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) sim::scripts --nocapture

sim-brokers: ## Simulate three nodes under compound faults [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) brokers_keep --nocapture

sim-tiered: ## Simulate three nodes with a faulty object store [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) both_tiers_keep a_backlog_of_uploads trimmed_records_leave --nocapture

sim-backup: ## Simulate an operator who clones, loses and restores clusters [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) the_bucket_keeps --nocapture

sim-registry: ## Simulate the schema registry under faults and restores [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) no_schema_id_gets --nocapture

sim-mirror: ## Simulate two clusters with a mirror between them [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) a_mirror_is_a_prefix a_mirror_keeps --nocapture

sim-tasks: ## Kill and park each kind of task [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) every_task_resumes no_shared_fault a_stall_is_reported --nocapture

sim-isolation: ## Simulate slow and stalled parties beside a bystander [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) a_bystander_keeps --nocapture

sim-space: ## Simulate three nodes whose small disks fill and stay full [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) full_disks_heal --nocapture

sim-links: ## Simulate lasting faults of links, ports and single disks, and evictions [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) partitions_make_progress_during acknowledged_records_span internal_topics_grow two_faults_heal evictions_stop_no_write --nocapture

sim-elections: ## Simulate clients of every kind while leaders and coordinators move [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) stock_clients_survive --nocapture

sim-replay: ## Run each seed twice; both runs must have the same trace [SEEDS]
	KELDA_SEEDS=$(SEEDS) $(SIM_TESTS) the_same_seed

sim-mutations: ## Disable each safeguard in turn; the simulation must find the fault
	KELDA_SIM_MUTATIONS=all $(SIM_TESTS) sim::mutations an_early_acknowledgement --nocapture

# A zstd stream may ask for a window of 128 MiB.
fuzz: ## Fuzz each parser; needs nightly Rust and cargo-fuzz [TIME]
	cd integration && for target in $$(cargo +nightly fuzz list); do \
	  mkdir -p fuzz/corpus/$$target; seeds=; dict=; \
	  if [ -d fuzz/seeds/$$target ]; then seeds=fuzz/seeds/$$target; dict=-dict=fuzz/dictionaries/$$target.dict; fi; \
	  cargo +nightly fuzz run $$target fuzz/corpus/$$target $$seeds -- $$dict \
	    -max_total_time=$(TIME) -rss_limit_mb=1024 -malloc_limit_mb=160 -timeout=10 || exit 1; \
	done
	PROPTEST_CASES=$$(($(TIME) * 2000)) $(SIM_TESTS) security::login

##@ Faults on real processes

# CELLS=producer/ selects some cells. The container needs root and a memory cgroup.
bystander: campaign-binaries ## Watch a good client beside slow, stalled and huge parties [CELLS SETUPS]
	$(CAMPAIGN) bystander '$(CELLS)' $(SETUPS)

# Without SEED, each run draws its own.
kill-loop: campaign-binaries ## Kill a broker under load [ROUNDS SEED]
	$(CAMPAIGN) killloop $(ROUNDS) $(if $(filter file,$(origin SEED)),,$(SEED))

clean-loop: campaign-binaries ## Kill a broker during compaction [ROUNDS SEED]
	$(CAMPAIGN) killloop $(ROUNDS) $(SEED) clean

commit-loop: campaign-binaries ## Kill a broker during offset commits and rebalances [ROUNDS SEED]
	$(CAMPAIGN) killloop $(ROUNDS) $(SEED) commits

transaction-loop: campaign-binaries ## Kill a broker and its clients during transactions [ROUNDS SEED]
	$(CAMPAIGN) killloop $(ROUNDS) $(SEED) transactions

schema-kill-loop: $(if $(KELDA_BIN),,campaign-binaries) ## Kill the leader of _schemas during concurrent registrations [ROUNDS]
	KELDA_BIN="$(call broker_in,$(CAMPAIGN_PROFILE))" KELDA_TEST_ROUNDS=$(ROUNDS) $(LIVE_TESTS) --nocapture schemas::leader_kills::

# Each file system gets ROUNDS cuts, and half as many after write errors. FS=ext4 or FS=xfs selects one.
power-loop: campaign-binaries ## Cut the power of a broker's disk, also after write errors; needs root [ROUNDS SEED FS]
	$(CAMPAIGN) killloop $(ROUNDS) $(SEED) power $(FS)
	$(CAMPAIGN) killloop $$((($(ROUNDS) + 1) / 2)) $(SEED) write-errors $(FS)

# A third of the episodes each have several faults at once (EPISODES=faults), an operator
# (EPISODES=operator; PROCEDURE=NAME selects one), and bad name servers with moving addresses
# (EPISODES=names). EPISODES=cluster has one fault at a time. Network and disk faults need root.
EPISODES ?= compound
cluster-loop: campaign-binaries ## Run faults and operator procedures on three nodes [ROUNDS SEED EPISODES PROCEDURE]
	$(CAMPAIGN) killloop $(ROUNDS) $(SEED) $(EPISODES) $(PROCEDURE)

balance-cycle: ## Grow from 3 to 5 brokers and back, and kill the controller [PARTITIONS]
	KELDA_TEST_PARTITIONS=$(or $(PARTITIONS),1000) $(LIVE_TESTS) --nocapture balance::cycle::

recreate-loop: ROUNDS = 1000
recreate-loop: ## Delete and recreate a topic on four cores [ROUNDS]
	KELDA_TEST_ROUNDS=$(ROUNDS) $(LIVE_TESTS) --nocapture faults::identity::recreating

# CELLS=timeindex runs the cells whose names contain that text.
damage-matrix: $(if $(KELDA_BIN),,campaign-binaries) ## Damage each kind of file in each way [CELLS SEED]
	KELDA_BIN="$(call broker_in,$(CAMPAIGN_PROFILE))" \
	  KELDA_TEST_CELLS='$(CELLS)' KELDA_TEST_SEED=$(SEED) $(LIVE_TESTS) --nocapture --test-threads 4 faults::matrix::

# CELLS='xfs 3-node' runs the cells whose names contain each of those words.
full-disk: campaign-binaries ## Fill ext4 and XFS in each way, on one node and three; needs root [CELLS]
	$(CAMPAIGN) full-disk '$(CELLS)'

# CELLS='loss /kafka' runs the cells whose names contain one of those words.
zone-faults: campaign-binaries setup-clients ## Hold partial failures of three zones under stock clients, beside Kafka; needs root [CELLS]
	$(CAMPAIGN) zones $(CELLS)

# CELLS='exact growth=500' selects cells, and may set their number of restores or backups.
# `requests` compares with KELDA_BEFORE, or else with 4f824556, the last release whose backup has no packs.
# With KELDA_BIN, no broker is built, and the driver shares its build with `make test`.
BUILD_TEST_DRIVER = $(CARGO) build --locked --workspace --features integration/live,integration/kafka --bin campaign --test tidy
BACKUP_BEFORE = $(if $(filter requests%,$(or $(CELLS),requests)),$(or $(KELDA_BEFORE),$(BUILD_DIR)/released/4f824556/kelda))
backup-campaign: $(if $(KELDA_BIN),,campaign-binaries) setup-clients $(BACKUP_BEFORE) ## Restore under exactly-once applications, and measure the backup's cost [CELLS KELDA_BEFORE]
	$(if $(KELDA_BIN),$(BUILD_TEST_DRIVER))
	KELDA_BEFORE="$(BACKUP_BEFORE)" $(if $(KELDA_BIN),$(call campaign_in,dev),$(CAMPAIGN)) backup $(CELLS)

##@ The Helm chart in real pods

# docs/testing.md describes the variables. The cluster has no default, and KUBECONFIG is not read.
SCENARIOS ?= operations
pods-test: ## Test the chart under load on the given cluster [TEST_KUBECONFIG TEST_CONTEXT IMAGE OLD_IMAGE CLIENT_IMAGE MINIO_IMAGE VALUES SCENARIOS]
	$(foreach name,TEST_KUBECONFIG TEST_CONTEXT IMAGE CLIENT_IMAGE,$(if $($(name)),,$(error pods-test needs $(name); see docs/testing.md)))
	python3 -B -u integration/pods/main.py --kubeconfig="$$TEST_KUBECONFIG" --context="$$TEST_CONTEXT" \
	  --image="$$IMAGE" --client-image="$$CLIENT_IMAGE" $${OLD_IMAGE:+"--old-image=$$OLD_IMAGE"} \
	  $${MINIO_IMAGE:+"--minio-image=$$MINIO_IMAGE"} $${VALUES:+"--values=$$VALUES"} --logs="$(BUILD_DIR)/pods" $(SCENARIOS)

pods-client-image: ## Build the image of the clients of pods-test [CLIENT_IMAGE]
	docker build -t "$${CLIENT_IMAGE:?name the image}" integration/pods

##@ Benchmarks

# Other programs generate most of the published loads, so with KELDA_BIN and without PROFILE the
# driver shares its build with `make test`.
HAS_TEST_DRIVER = $(if $(PROFILE),,$(KELDA_BIN))
.PHONY: bench-driver
bench-driver: $(if $(HAS_TEST_DRIVER),setup-faults,bench-binaries)
	$(if $(HAS_TEST_DRIVER),$(BUILD_TEST_DRIVER))

# The commit of a binary that does not print it. Only a binary that make builds is known to be of this tree.
BENCH_COMMIT ?= $(if $(KELDA_BIN),,$(shell git diff --quiet HEAD -- . ':!docs' ':!README.md' && git rev-parse --short=8 HEAD))
MEASURE = BENCH_COMMIT='$(BENCH_COMMIT)' KELDA_BIN="$(call broker_in,$(BENCH_PROFILE))" \
  "$(BUILD_DIR)/$(if $(HAS_TEST_DRIVER),debug,$(BENCH_PROFILE:dev=debug))/campaign"
# With these options, the harness starts Kafka as its own script does.
FULL_JVM = env KAFKA_HEAP_OPTS="-Xmx1G -Xms1G"
# BENCH_BEFORE is another binary, which gets a column in a run that is not published.
COMPARED = $(if $(BENCH_BEFORE),--before "$(BENCH_BEFORE)")

# The command of each part.
measure_overview = $(MEASURE) bench $(BENCH)
measure_store = $(MEASURE) bench --store $(COMPARED) $(BENCH)
measure_volume = $(MEASURE) bench --volume $(COMPARED) $(BENCH)
measure_failover = $(FULL_JVM) $(MEASURE) failover $(ROUNDS) $(PARTITIONS) $(REAL)
measure_security = $(MEASURE) bench --security $(BENCH)
measure_tiered = $(MEASURE) bench --tiered $(COMPARED) $(BENCH)
measure_schemas = $(MEASURE) schemabench $(if $(BENCH_BEFORE),"$(BENCH_BEFORE)") $(BENCH)
measure_mirror = integration/java.sh mirror -version && unshare --net $(FULL_JVM) $(MEASURE) mirror $(BENCH) $(PARTS)

# A part that is finished for this binary is skipped, and one that fails does not stop the others.
# The README's table needs the first four.
BENCH_PARTS ?= store failover volume overview schemas mirror tiered security
bench-all: ROUNDS = 3
bench-all: bench-driver setup-clients ## Run every published benchmark with one binary, and write the pages; needs root [KELDA_BIN BENCH_COMMIT BENCH_PARTS]
	$(foreach part,$(BENCH_PARTS),$(if $(measure_$(part)),,$(error BENCH_PARTS: $(part) is no part)))
	$(if $(BENCH)$(BENCH_BEFORE)$(PARTS)$(PARTITIONS),$(error bench-all runs the published loads; pass other options to the target of one part))
	$(MEASURE) results
	@$(foreach part,$(BENCH_PARTS),date; $(MEASURE) results $(part) 2> /dev/null || { $(measure_$(part)); };) date
	$(MEASURE) results $(BENCH_PARTS)

bench-pages: ## Rewrite the tables of docs/bench and the README from the published results
	$(BUILD_TEST_DRIVER)
	"$(BUILD_DIR)/debug/campaign" pages

bench: bench-driver setup-clients ## Compare stock clients, latency, start and memory with Kafka's [BENCH PROFILE KELDA_BIN]
	$(measure_overview)

bench-store: bench-driver setup-clients $(BENCH_BEFORE) ## Compare writes and reads with Kafka's [BENCH BENCH_BEFORE PROFILE KELDA_BIN]
	$(measure_store)

bench-tiered: bench-driver setup-clients $(BENCH_BEFORE) ## Measure tiered storage against Aiven's plugin and on MinIO [BENCH]
	$(measure_tiered)

bench-volume: bench-driver setup-clients $(BENCH_BEFORE) ## Measure Kelda and Kafka on models of cloud volumes; needs root [BENCH PROFILE]
	$(measure_volume)

bench-security: bench-driver setup-clients ## Compare the cost of TLS, logins and ACLs with Kafka's [BENCH]
	$(measure_security)

bench-schemas: bench-driver $(BENCH_BEFORE) ## Measure the schema registry and id validation [BENCH]
	$(measure_schemas)

# BENCH_BEFORE may name the absolute path of one of these two, which builds that commit.
$(BUILD_DIR)/released/%/optimized/kelda:
	$(call build_commit,release)

# The counterpart of PROFILE=optimized, which earlier commits lack.
$(BUILD_DIR)/released/%/without-lto/kelda:
	$(call build_commit,release,CARGO_PROFILE_RELEASE_LTO=off CARGO_INCREMENTAL=1)

bench-catalog: ## Measure lookups among a million remote segments
	$(CARGO) bench --locked -p kelda-tiered --bench catalog

# GROWTH=NAME,... selects rows.
bench-growth: bench-binaries setup-clients ## Measure how costs grow with the cluster, and report in target/bench [GROWTH]
	GROWTH='$(GROWTH)' $(BENCHMARK) growth

hot-functions: build ## Rewrite the list of functions that the linker places together; needs perf
	integration/hot-functions.sh "$(BUILD_DIR)/release/kelda" > "$(BUILD_DIR)/hot-functions.txt"
	mv "$(BUILD_DIR)/hot-functions.txt" broker/

bench-compaction: bench-binaries setup-clients ## Compare the cost of compaction with Kafka's
	KAFKA_HEAP_OPTS="-Xmx1G -Xms1G" $(BENCHMARK) compaction

bench-mirror: bench-driver setup-clients ## Compare a mirror with MirrorMaker 2; needs root [PARTS]
	$(measure_mirror)

bench-console: bench-binaries ## Measure the web console's response times and memory [PARTITIONS]
	$(BENCHMARK) console $(PARTITIONS)

bench-plan: ## Time the reassignment planner on 100,000 partitions
	$(CARGO) bench --locked -p kelda-balance --bench plan

# PARTITIONS=100000 times a controller failover and a broker's start with that many partitions.
# PARTITIONS=10000 REAL=real times the leader elections of three real nodes.
failover: ROUNDS = 3
failover: bench-driver setup-clients ## Measure how long a producer waits after a failure, beside Kafka; needs root [ROUNDS]
	$(measure_failover)
