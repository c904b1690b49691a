# `make` lists what there is.

CARGO ?= cargo
SEEDS ?= 10000
EACH ?= 60
LONG ?= 600
PREFIX ?= /usr/local

# Every test is built with the features that the whole workspace asks for: nothing is compiled twice.
TEST = $(CARGO) test --workspace --locked
# So is the program that is tested (the test beside it brings the features of tests).
PROGRAM = $(CARGO) build --workspace --locked --bin standfast --bin standfast-lab --test any_program

# $(call GROUPS,NAME...) runs these groups of crates/dev/e2e/tests/main.rs, all of them even if one fails.
GROUPS = status=0; for group in $(1); do $(TEST) --test product -- $$group || status=1; done; exit $$status
# Tests with these words in their names are left to the targets `system` and `process-events`.
REAL_TIME = real_time_
MAY_NEED_VM = may_need_vm_

TARGET = $(or $(CARGO_TARGET_DIR),target)

# `dist` is the build of packages and the container image. It uses profile-guided optimisation where the machine can.
PROFILE ?= release
PGO ?= $(if $(filter dist,$(PROFILE)),$(shell tools/pgo/build --check 2>/dev/null && echo 1))
BUILT = $(TARGET)/$(PROFILE)

# Cargo's profiles drop the symbols. These builds keep them, and $(call SPLIT,DIRECTORY) moves them to *.debug.
SYMBOLS = --config 'profile.release.package.standfast.strip="debuginfo"'
OPTIMISED = $(CARGO) build --profile $(PROFILE) --locked $(SYMBOLS) -p standfast
SPLIT = packaging/split-symbols $(1)/standfast $(1)/standfast-lab
MUSL = $(shell uname -m)-unknown-linux-musl

# Lints run beside the tests, and cargo lets only one command build in a folder. They need no fast dependencies.
LINT = --locked --target-dir $(TARGET)/lints --config 'profile.dev.package."*".opt-level=0'

# It would replace the tests of Standfast by those of the originals. Only `make compare` sets it.
unexport STANDFAST_COMPARE

.DEFAULT_GOAL := help
.PHONY: help deps bare build dist demo check test test-all compare fmt shellcheck rig clippy compile unit system daemon \
	process-events page simulation load differential \
	soak apply handover balancing proxy protocols changed regressions tutorials packages monitoring upgrade-test docs deny bench \
	bench-build bench-proxy bench-handover bench-balancing fuzz deb static container install

help: ## This list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps: ## Install what building and testing need (Debian, Ubuntu), if it is missing
	@tools/deps test

bare: ## `make test` in a new Debian 12 that has only Rust, git and make
	@tools/bare .ci/run

build: ## Build the program: target/release/standfast
	$(if $(filter 1,$(PGO)),tools/deps pgo && tools/pgo/build $(PROFILE) $(SYMBOLS),$(OPTIMISED))
	$(call SPLIT,$(BUILT))

dist: ## The fastest proxy, after a much longer build: target/dist/standfast; PGO=0 builds once instead of twice
	@$(MAKE) --no-print-directory build PROFILE=dist

demo: ## See failures with your own eyes: two nodes with virtual IP and proxy, web servers, a client, one minute
	@tools/deps demo
	@echo "Building Standfast without optimisation, Lua, HTTP/3 and OpenSSL. That takes about 5 minutes on two cores, once."
	$(CARGO) build --profile demo --locked -p standfast --no-default-features
	@$(TARGET)/demo/standfast demo

check: deps ## The inner loop: format, lints and the tests that do not depend on real time
	@tools/stages fmt shellcheck unit --idle clippy

STAGES = fmt shellcheck rig compile system daemon differential apply handover proxy protocols changed
IDLE_STAGES = clippy docs deny unit simulation

test: deps ## What CI runs
	@tools/stages $(STAGES) --idle $(IDLE_STAGES)

test-all: ## That, and what needs a virtual machine, systemd, Chromium, Prometheus, a database or an earlier release
	@tools/deps test-all
	@tools/stages $(STAGES) process-events balancing page tutorials packages monitoring upgrade-test --idle $(IDLE_STAGES)

compare: deps ## The same tests with only Keepalived and HAProxy, to show that they expect what the originals do
	@tools/deps lab
	$(PROGRAM)
	tests/proxy/run --record
	export STANDFAST_COMPARE=1; $(call GROUPS,differential bfd balancing scenarios http2)

fmt: ## Is everything formatted?
	$(CARGO) fmt --all --check

shellcheck: ## Lint the shell scripts
	@grep -rnIE -m 1 '^#!.*\b(ba)?sh\b' .ci examples packaging tests tools --exclude-dir=fixtures | sed -n 's/:1:#!.*//p' | xargs shellcheck

rig: ## Compile the C programs of the proxy's benchmark; warnings are errors
	@$(MAKE) --no-print-directory -C bench/rig OUT=$(abspath $(TARGET))/bench-rig

clippy: ## Lints; warnings are errors
	$(CARGO) clippy --workspace --all-targets $(LINT) -- -D warnings
	$(CARGO) clippy --workspace --test '*' $(LINT) -- -D warnings
	$(CARGO) check -p standfast $(LINT)
	@# Nothing is linked: the name only keeps libFuzzer from being compiled.
	CUSTOM_LIBFUZZER_PATH=/libfuzzer.a $(CARGO) check --manifest-path fuzz/Cargo.toml $(LINT)

compile: ## Build the program and all tests
	$(CARGO) build --workspace --locked --bins --tests --test '*' --examples

unit: ## The tests of all crates that do not depend on real time
	$(TEST) --no-fail-fast -- --skip $(REAL_TIME) --skip $(MAY_NEED_VM)

system: ## The tests of all crates with real sockets, processes, namespaces and timers
	status=0; $(TEST) --no-fail-fast --tests -- $(REAL_TIME) || status=1; \
		$(TEST) --no-fail-fast --test system --test sockets --test shortage -- --skip $(MAY_NEED_VM) && exit $$status

process-events: ## The kernel's process events; in a virtual machine where a container hides them
	CI=true $(TEST) --no-fail-fast --tests --test system -- $(MAY_NEED_VM)

daemon: ## The daemon with real processes, addresses and signals
	$(TEST) --test daemon

simulation: ## The simulations of elections and of handovers, SEEDS=10000 of each
	$(TEST) --example simulate -- --seeds $(SEEDS)
	STANDFAST_SEEDS=$(SEEDS) $(TEST) --test logic -- random_moves_keep_the_invariants

load: ## Clusters under load in which nobody may take over, SEEDS=1000000 of them (hours of one core)
	$(CARGO) run --release --locked -p standfast-vrrp --example simulate -- --load $(SEEDS)

differential: ## Failover scenarios, also in a mixed pair with Keepalived; classic incidents
	$(PROGRAM)
	$(TEST) --test any_program
	$(call GROUPS,differential bfd snmp incidents many_nodes servers soak)

page: ## The page, in Chromium
	@tools/deps test-all
	$(PROGRAM)
	$(call GROUPS,page)

apply: ## `standfast apply` and a rolling deploy, on three nodes with a real sshd
	@tools/deps sshd
	$(PROGRAM)
	$(call GROUPS,apply)

handover: ## Open connections of each protocol while a virtual IP moves
	$(PROGRAM)
	$(call GROUPS,handover)

soak: ## Random faults against each role for LONG=600 seconds; SEED=N plays a run again
	$(PROGRAM)
	$(TEST) --test product -- soak --seconds $(LONG) $(if $(SEED),--seed $(SEED))
	$(TEST) --test product -- proxy_soak --seconds $(LONG) $(if $(SEED),--seed $(SEED))
	STANDFAST_SOAK=$(LONG) STANDFAST_SEED=$(SEED) $(TEST) --test product -- balancing soak::

# The same in the machine that has IPVS.
IN_VM = --config 'target."cfg(all())".runner = ["$(CURDIR)/tools/vm", "--if-needed", "--memory", "2048"]'

balancing: ## Servers, clients and failures on IPVS
	$(TEST) --test ipvs_kernel $(IN_VM)
	$(PROGRAM)
	$(call GROUPS,balancing)

proxy: ## The proxy with scripted clients and servers: tests/proxy
	$(PROGRAM)
	@tests/proxy/run

protocols: ## The proxy under HTTP/2, HTTP/3 and random faults; the cloud recipes
	$(PROGRAM)
	@tests/cloud/run
	$(call GROUPS,http2 proxy_soak)

changed: ## Those scripts of tests/proxy with HAProxy that changed since the last `make compare`
	@tests/proxy/run --changed

regressions: ## HAProxy 2.6's own regression tests with our program; those of 3.4 too with VTEST=/path/to/VTest2/vtest
	@tools/deps test
	$(PROGRAM)
	@tests/proxy/original 2.6
	$(if $(VTEST),@VTEST=$(VTEST) tests/proxy/original 3.4)

tutorials: ## What tutorials promise, with real web servers and databases: `standfast lab --scenario`
	@tools/deps lab
	$(PROGRAM)
	$(call GROUPS,scenarios)

packages: ## Debian packages, installed, reloaded, upgraded and removed in a system with systemd
	$(PROGRAM)
	@tools/packages

monitoring: ## Alert rules and dashboard, with a real Prometheus
	@tools/deps test-all
	$(PROGRAM)
	@tools/monitoring

upgrade-test: deps ## A live upgrade of a pair under traffic, from each release to this build
	$(PROGRAM)
	@tools/upgrade-test

docs: ## Build the documentation in target/lints/doc; warnings are errors
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps $(LINT)

deny: ## Licences, sources and bans of dependencies
	@command -v cargo-deny >/dev/null || CARGO_PROFILE_DEV_DEBUG=0 $(CARGO) install cargo-deny --locked --debug
	$(CARGO) deny --workspace --locked check --hide-inclusion-graph bans licenses sources

# Built apart, the program gets none of the features that the benchmark's clients enable in libraries.
BENCH = env STANDFAST_BIN=$(abspath $(or $(STANDFAST_BIN),$(BUILT)/standfast)) $(TARGET)/release/standfast-bench

bench-build:
	$(if $(STANDFAST_BIN),,@$(MAKE) --no-print-directory build)
	$(CARGO) build --release --locked -p standfast-bench
	@echo "Measuring $(or $(STANDFAST_BIN),the profile $(PROFILE)$(if $(filter 1,$(PGO)), with profile-guided optimisation))"

bench: deps bench-build ## Side by side with Keepalived, as ratios (minutes); PROFILE=dist measures that build
	$(BENCH)

bench-proxy: ## The proxy side by side with HAProxy 3.4, as root (minutes); ARGS=--help shows the options
	@tools/deps bench
	$(if $(HAPROXY),,@tools/deps haproxy-3.4)
	@$(MAKE) --no-print-directory bench-build
	$(BENCH) proxy $(ARGS)

bench-handover: deps bench-build ## 20 handovers under load, beside Keepalived with HAProxy (minutes); ARGS=1000 sets the connections
	$(BENCH) handover $(ARGS)

bench-balancing: deps bench-build ## The same for load balancing, on a kernel with IPVS (minutes)
	tools/vm --if-needed --memory 3072 --limit 3600 -- $(BENCH) balancing

fuzz: ## Fuzz every parser of outside bytes for EACH=60 seconds, from where the last run ended
	@tools/deps fuzz
	tools/fuzz $(EACH)

deb: dist ## Debian packages in target/deb
	@packaging/deb/build

static: ## A binary that needs no library, for every distribution: target/*-linux-musl/release/standfast
	@tools/deps static
	$(OPTIMISED) --target $(MUSL) --no-default-features --features lua,http3
	$(call SPLIT,$(TARGET)/$(MUSL)/$(PROFILE))

container: dist ## A container image with nothing but the program (podman or docker)
	@packaging/container/build

# `pidof PATH` and `killall PATH` know a process by its file, so the proxy runs from a copy. No kind of link would do.
PROXY_FILE = libexec/standfast-proxy/standfast

# Root often has no cargo: what `make build` made is installed as it is.
install: ## Install under PREFIX=/usr/local (DESTDIR for packagers); PROFILE=dist installs that build
	@[ -x $(BUILT)/standfast ] && [ -x $(BUILT)/standfast-lab ] || $(MAKE) build
	install -D -m 0755 -t $(DESTDIR)$(PREFIX)/sbin $(BUILT)/standfast $(BUILT)/standfast-lab
	install -D -m 0755 $(BUILT)/standfast $(DESTDIR)$(PREFIX)/$(PROXY_FILE)
	@for pair in keepalived:standfast genhash:standfast haproxy:../$(PROXY_FILE); do \
		name=$${pair%:*}; file=$${pair#*:}; link=$(DESTDIR)$(PREFIX)/sbin/$$name; \
		if [ -e $$link ] && [ "$$(basename "$$(readlink $$link)")" != standfast ]; then \
			echo "$$link is another program and stays; link the name $$name to $(PREFIX)/sbin/$$file elsewhere"; \
		else ln -sf $$file $$link || exit 1; fi; done
	for unit in standfast standfast-proxy; do \
		install -D -m 0644 packaging/$$unit.service \
			$(DESTDIR)$(PREFIX)/lib/systemd/system/$$unit.service || exit 1; done
	sed -i 's|@standfast haproxy|@$(PREFIX)/$(PROXY_FILE) haproxy|' $(DESTDIR)$(PREFIX)/lib/systemd/system/standfast-proxy.service
	install -D -m 0755 -t $(DESTDIR)$(PREFIX)/lib/systemd/system-generators packaging/standfast-generator
	install -D -m 0644 packaging/dbus/standfast.conf $(DESTDIR)/etc/dbus-1/system.d/standfast.conf
	packaging/pages $(BUILT)/standfast $(DESTDIR)$(PREFIX)/share
	install -d $(DESTDIR)/etc/keepalived $(DESTDIR)/etc/haproxy
	[ -d $(DESTDIR)/var/lib/standfast ] || install -d -m 0750 $(DESTDIR)/var/lib/standfast
