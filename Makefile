# `make help` lists the targets. The long ones are in integration/campaigns.mk.

CARGO ?= cargo
# The one selection of packages. Another one would change features, and so build crates again.
PACKAGES = --locked -p broker -p integration
BUILD_DIR = $(abspath $(or $(CARGO_TARGET_DIR),target))
RELEASE_BIN = $(or $(KELDA_BIN),$(BUILD_DIR)/release/kelda)
# The packages of a release: their architecture, the oldest glibc that runs them, and their directory.
ARCH = $(shell uname -m)
GLIBC = 2.17
PORTABLE = $(BUILD_DIR)/portable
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

build-portable: ## Build target/ARCH-unknown-linux-gnu/release/kelda, which needs only glibc 2.17 [ARCH]
	CARGO="$(CARGO)" broker/dist/portable.sh "$(ARCH)" $(GLIBC) $(PACKAGES) --bin kelda

dist-portable: $(if $(KELDA_BIN),,build-portable) ## Package that binary in target/portable/ARCH, for x86_64 or aarch64 [ARCH KELDA_BIN]
	broker/dist/release.sh package "$(ARCH)" $(GLIBC) "$(or $(KELDA_BIN),$(BUILD_DIR)/$(ARCH)-unknown-linux-gnu/release/kelda)" "$(PORTABLE)"

dist-portable-pgo: ## The same with profile-guided optimisation, for this machine's architecture [PGO_PORT]
	@[ "$(ARCH)" = "$$(uname -m)" ] || { echo "The training runs the binary, so ARCH must be $$(uname -m)." >&2; exit 2; }
	CARGO="$(CARGO)" PGO_GLIBC=$(GLIBC) broker/dist/pgo/build.sh "$(BUILD_DIR)/pgo" $(PACKAGES)
	broker/dist/release.sh package "$(ARCH)" $(GLIBC) "$(BUILD_DIR)/pgo/$(ARCH)-unknown-linux-gnu/release/kelda" "$(PORTABLE)"

dist-image: ## Build the image kelda:VERSION-ARCH from the tarball in target/portable/ARCH [ARCH]
	broker/dist/release.sh image "$(ARCH)" "$(PORTABLE)"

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

portable-test: setup-platforms ## Run the packages in target/portable/ARCH on old systems, emulated if necessary; needs root [ARCH]
	integration/packages/platforms.sh packages "$(PORTABLE)" "$(ARCH)"

mixed-test: setup-platforms ## Run the packages of both architectures in one cluster, and on each other's data
	integration/packages/platforms.sh mixed "$(PORTABLE)"

image-test: ## Run the image of `dist-image` with the manual's Compose commands and Testcontainers; needs Docker, kcat and free ports [ARCH]
	integration/packages/image.sh "$(PORTABLE)" "$(ARCH)"

testcontainers-test: ## Run the Testcontainers example with a local image, by default `kelda`; needs Docker [IMAGE]
	integration/packages/testcontainers.sh "$(or $(IMAGE),kelda)"

systemd-test: dist ## Run the .deb under systemd in a container; needs root, systemd-container and debootstrap [OLDER_DEB]
	integration/packages/systemd.sh "$(BUILD_DIR)/dist/$$(grep -o "kelda_.*_$$(dpkg --print-architecture)\.deb$$" "$(BUILD_DIR)/dist/SHA256SUMS")" $(OLDER_DEB)

install-test: setup-packages ## Install and run the last commit with `cargo install --git`
	CARGO=$(CARGO) integration/packages/install.sh git "file://$(CURDIR)"

helm-test: $(if $(KELDA_BIN),,build) setup-packages setup-kubernetes ## Test the Helm chart against a Kubernetes control plane
	KELDA_BIN="$(RELEASE_BIN)" integration/packages/chart.sh

setup: ## Install the prerequisites of `verify` and `test-all` in advance
	integration/setup.sh lint
	KELDA_TEST_JOBS=. integration/test.sh --setup

setup-faults setup-clients setup-packages setup-platforms setup-kubernetes: ## Install one group of prerequisites
	integration/setup.sh $(@:setup-%=%)

include integration/campaigns.mk

# Every target with a help text is phony.
HELP_MARK = \#\#
.PHONY: $(shell sed -n 's/^\([a-z][^:]*\):.* $(HELP_MARK) .*/\1/p' $(MAKEFILE_LIST))
