# `make help` lists the targets. The long ones are in integration/campaigns.mk.

CARGO ?= cargo
# The one selection of packages. Another one would change features, and so build crates again.
PACKAGES = --locked -p broker -p integration
BUILD_DIR = $(abspath $(or $(CARGO_TARGET_DIR),target))
RELEASE_BIN = $(or $(KELDA_BIN),$(BUILD_DIR)/release/kelda)
DENY_PATH = $$PATH:$${KELDA_CACHE:-$${XDG_CACHE_HOME:-$$HOME/.cache}/kelda}/cargo-deny/bin
# shellcheck runs on every shell script except these, which predate it.
UNLINTED = *.rs *.md $(addprefix docker/etc/confluent/docker/,configure ensure launch run) \
  integration/compat/kcat/run integration/compat/tools/run integration/kafka/kafka.sh

##@ Build

# With these features, the tests reuse the whole build.
# target/release/kelda links to this binary until `make build` replaces it.
run: ## Build as for the tests, with little optimisation, and start a broker [FILE]
	$(CARGO) build $(PACKAGES) --features integration/live --bin kelda
	@mkdir -p "$(BUILD_DIR)/release"
	@link="$(BUILD_DIR)/release/kelda"; if [ -L "$$link" ] || [ ! -e "$$link" ]; then ln -sf ../debug/kelda "$$link"; fi
	exec $(if $(FILE),,env KELDA_CONSOLE_ACTIONS="$${KELDA_CONSOLE_ACTIONS:-loopback}") "$(BUILD_DIR)/debug/kelda" serve $(FILE)

build: ## Build the optimised target/release/kelda
	$(CARGO) build --release $(PACKAGES) --bin kelda

build-optimized: ## Build target/optimized/kelda, which rebuilds quickly, for tuning
	$(CARGO) build --profile optimized $(PACKAGES) --bin kelda

dist: $(if $(KELDA_BIN),,build) ## Build the tarball, the .deb, the wheel and the npm package in target/dist [KELDA_BIN]
	broker/dist/build.sh "$(RELEASE_BIN)" "$(BUILD_DIR)/dist"

build-pgo: ## Build the faster target/pgo/release/kelda with profile-guided optimisation; takes twice as long [PGO_PORT]
	CARGO="$(CARGO)" exec broker/dist/pgo/build.sh "$(BUILD_DIR)/pgo" $(PACKAGES)

dist-pgo: build-pgo ## Package the binary of `build-pgo` in target/dist [PGO_PORT]
	broker/dist/build.sh "$(BUILD_DIR)/pgo/release/kelda" "$(BUILD_DIR)/dist"

help: ## List the targets
	@echo 'Usage: make TARGET [VARIABLE=VALUE...]. See docs/development.md for the variables.'
	@awk -F ':.* ## ' '/^##@ / { print "\n" substr($$0, 5) } \
	  /^[a-z].*:.* ## / { printf((length($$1) > 17 ? "  %s\n%20s%s\n" : "  %-18s%s%s\n"), $$1, "", $$2) }' $(MAKEFILE_LIST)

##@ Checks

verify: ## Check formatting, lints, links and licences; changes nothing
	integration/setup.sh lint clients
	integration/lint.sh
	git grep -lzE --untracked '^#!/.*\b(ba)?sh$$' -- $(UNLINTED:%=':!%') | xargs -0 shellcheck -x
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --features integration/live,integration/kafka --locked -- -D warnings
	PATH=$(DENY_PATH); \
	if command -v cargo-deny > /dev/null; then $(CARGO) deny check bans licenses sources; else echo "cargo-deny is not installed: skipped"; fi

fix: ## Apply formatting and lint fixes
	$(CARGO) fmt --all
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged

# Not part of `verify`, because a new advisory would fail an unchanged commit.
advisories: ## Check the dependencies against the RustSec database, which it downloads
	integration/setup.sh advisories
	PATH=$(DENY_PATH); $(CARGO) deny --locked check advisories

##@ Tests

test: ## Run the main tests, without root or system packages; with a selection, as test-all [KELDA_TEST_JOBS]
	integration/test.sh

test-all: ## Install the prerequisites, and run every test [KELDA_TEST_JOBS]
	KELDA_TEST_JOBS="$${KELDA_TEST_JOBS:-.}" integration/test.sh

test-quick: ## Run the short tests that need no Java, browser, download or root [KELDA_TEST_JOBS]
	integration/test.sh --quick

test-unit: ## Run the tests that need no Java and no broker process
	integration/test.sh --unit

compat: ## Run only the integration tests
	integration/test.sh --workspace --test live

compat-kafka: ## Run the integration tests against Apache Kafka
	KELDA_TEST_BROKER=kafka integration/test.sh --workspace --test live

compat-docs: ## Run the stock clients against both brokers, and regenerate docs/compat.md
	KELDA_TEST_BROKER=kafka UPDATE_GOLDEN=1 integration/test.sh --workspace --test live -- clients::compat:: --skip the_page
	UPDATE_GOLDEN=1 integration/test.sh --workspace --test live -- clients::compat:: --skip the_page
	UPDATE_GOLDEN=1 integration/test.sh --workspace --test live -- clients::compat::the_page

dist-test: dist setup-packages ## Install and run the packages outside the checkout; needs root
	integration/packages/install.sh tarball "$(BUILD_DIR)/dist"
	integration/packages/install.sh deb "$(BUILD_DIR)/dist"
	integration/setup.sh stock
	integration/packages/manual.sh test-broker "$(BUILD_DIR)/dist"

install-test: setup-packages ## Install and run the last commit with `cargo install --git`
	CARGO=$(CARGO) integration/packages/install.sh git "file://$(CURDIR)"

helm-test: $(if $(KELDA_BIN),,build) setup-packages setup-kubernetes ## Test the Helm chart against a Kubernetes control plane
	KELDA_BIN="$(RELEASE_BIN)" integration/packages/chart.sh

setup: ## Install the prerequisites of `verify` and `test-all` in advance
	integration/setup.sh lint
	KELDA_TEST_JOBS=. integration/test.sh --setup

setup-faults setup-clients setup-packages setup-kubernetes: ## Install one group of prerequisites
	integration/setup.sh $(@:setup-%=%)

include integration/campaigns.mk

# Every target with a help text is phony.
HELP_MARK = \#\#
.PHONY: $(shell sed -n 's/^\([a-z][^:]*\):.* $(HELP_MARK) .*/\1/p' $(MAKEFILE_LIST))
