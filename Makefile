# Everything that is done to this tree. Each target sets up what it needs itself: a virtual environment in .venv, the
# dependencies, the compiled modules. Stamp files make a second run quick. `make` alone lists the targets.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-print-directory
# Without the cache, each pytest process rewrites the assertions of all tests and of hypothesis again.
unexport PYTHONDONTWRITEBYTECODE

VENV := .venv
BIN := $(VENV)/bin
PY := $(BIN)/python
PIP := $(PY) -m pip --disable-pip-version-check
JOBS := $(shell nproc 2>/dev/null || echo 2)
PYTEST := $(PY) -m pytest -p no:cacheprovider

# Where to find what is compiled. The stamps below are newer than all of it when nothing is to be done.
NATIVE := $(shell find dynomite_mp -name '*.pyx' -o -name '*.pxd' -o -name '*.[ch]' 2>/dev/null)
NATIVE += $(wildcard $(patsubst %.pxd,%.py,$(filter %.pxd,$(NATIVE))))
COMPILED := $(subst /,.,$(patsubst %.pyx,%,$(shell find dynomite_mp -name '*.pyx' 2>/dev/null)))

ARGS ?=
TOPIC ?=
SECONDS ?= 1800
TESTS ?= tests/unit tests/property

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z][a-z-]*:.*## /{printf "  make %-12s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# ---- set-up ----------------------------------------------------------------------------------------------------------

$(VENV)/.venv-made: .ci/python
	python="$$(.ci/python)"; "$$python" -m venv $(VENV)
	$(PIP) install --quiet --upgrade pip
	@touch $@

$(VENV)/.installed: $(VENV)/.venv-made pyproject.toml setup.py
	$(PIP) install --quiet --upgrade 'setuptools>=80' 'Cython>=3.2,<4'
	DYNOMITE_MP_NO_EXTENSIONS=1 PYTHONWARNINGS=ignore \
		$(PIP) install --quiet --no-build-isolation --editable '.[store]'
	@touch $@

$(VENV)/.test-installed: $(VENV)/.venv-made pyproject.toml
	$(PIP) install --quiet --group test
	@touch $@

# The client supports a range of redis-py versions. Its tests run with both ends of that range.
OLDEST_REDIS_PY := $(VENV)/oldest-redis-py
$(OLDEST_REDIS_PY)/.installed: $(VENV)/.venv-made
	$(PIP) install --quiet --no-deps --upgrade --target $(OLDEST_REDIS_PY) redis==5.2.0
	@touch $@

$(VENV)/.lint-installed: $(VENV)/.venv-made pyproject.toml
	$(PIP) install --quiet --group lint
	@touch $@

$(VENV)/.docs-installed: $(VENV)/.venv-made pyproject.toml
	$(PIP) install --quiet --group docs
	@touch $@

$(VENV)/.wheels-installed: $(VENV)/.venv-made pyproject.toml
	$(PIP) install --quiet --group wheels
	@touch $@

$(VENV)/.servers: .ci/servers
	.ci/servers
	@touch $@

# Debian has no Redis 8. Without micromamba, the tests of its newer commands are skipped.
$(VENV)/.redis-8: $(VENV)/.venv-made
	if command -v micromamba >/dev/null; then \
		micromamba create --quiet --yes --prefix "$(CURDIR)/$(VENV)/redis-8" -c conda-forge 'redis-server=8.8'; touch $@; \
	else echo "micromamba is not installed, so the tests that need Redis 8 are skipped." >&2; fi

build/.built: $(VENV)/.installed $(NATIVE) setup.py
	$(PY) setup.py --quiet build_ext --inplace --parallel $(JOBS)
	@mkdir -p build && touch $@

.PHONY: build
build: build/.built ## virtual environment, dependencies and compiled modules
	@$(PY) -m compileall -q dynomite_mp  # a node that runs with PYTHONDONTWRITEBYTECODE would do it at each start

# ---- use -------------------------------------------------------------------------------------------------------------

# The package of the engine that a file among ARGS names.
ENGINE = $(shell sed -n 's/^ *datastore_engine: *\([a-z]*\).*/\1/p' /dev/null $(wildcard $(filter %.yml %.yaml,$(ARGS))))

$(VENV)/.engine-%: $(VENV)/.installed
	DYNOMITE_MP_NO_EXTENSIONS=1 PYTHONWARNINGS=ignore $(PIP) install --quiet --no-build-isolation --editable '.[$*]'
	@touch $@

.PHONY: run
run: build $(addprefix $(VENV)/.engine-,$(filter-out valkey,$(ENGINE))) ## start a node on 127.0.0.1:8102 with a datastore of its own; ARGS="--conf FILE" for another
	@exec $(BIN)/dynomite-mp start $(ARGS)

# ---- packages --------------------------------------------------------------------------------------------------------

PYTHONS ?= python3.11 python3.12 python3.13

.PHONY: wheels
wheels: $(VENV)/.wheels-installed ## manylinux wheels in dist/, one for each of PYTHONS
	PATH="$(CURDIR)/$(BIN):$$PATH" packaging/build-wheels $(PYTHONS)

BUILDER ?= $(firstword $(shell for name in docker podman buildah; do command -v $$name; done) docker)
IMAGE ?= dynomite-mp:$(shell sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)

.PHONY: image
image: ## the container image IMAGE, built by docker, podman or buildah (BUILDER); ARGS are passed on
	$(BUILDER) build --file packaging/image/Containerfile --tag $(IMAGE) $(ARGS) .

# ---- tests -----------------------------------------------------------------------------------------------------------

TEST_TOOLS := build $(VENV)/.test-installed $(VENV)/.servers
NOT_E2E = $(wildcard tests/test_*.py tests/unit tests/property tests/sim tests/kit/tests tests/stress tests/accept/test_*.py)

.PHONY: tools
tools: $(TEST_TOOLS) $(VENV)/.redis-8 $(OLDEST_REDIS_PY)/.installed $(VENV)/.lint-installed $(VENV)/.docs-installed ## install all that CI needs
	.ci/servers spin gcc chromium mariadbd:mariadb-server

# End-to-end tests wait more than they work, so more of them run at once than there are cores.
.PHONY: test
test: $(TEST_TOOLS) $(OLDEST_REDIS_PY)/.installed ## all tests but the slow ones; installs redis-server, memcached and nftables when root
	@$(PY) -m compileall -q -x '/test_|programs_as_written' tests
	$(PYTEST) -q -n 2 --dist worksteal -m "not slow" $(NOT_E2E)
	PYTHONPATH=$(OLDEST_REDIS_PY) $(PYTEST) -q -n 2 --dist worksteal tests/unit/client
	$(PYTEST) -q -n 4 --dist loadfile -m "not slow" tests/e2e

.PHONY: slow
slow: $(TEST_TOOLS) ## the slow end-to-end tests, except the upgrades; ARGS go to pytest
	$(PYTEST) -q -n 4 --dist worksteal -m "slow and not alone" --ignore tests/e2e/upgrades tests/e2e $(ARGS)
	$(if $(ARGS),,$(PYTEST) -q -m alone tests/e2e/log)

.PHONY: releases
releases: $(TEST_TOOLS) ## build the earlier releases from the git history, into a cache outside the tree
	$(PY) -m tests.kit.releases

.PHONY: upgrades
upgrades: releases ## rolling upgrades under writes from those releases; ARGS go to pytest
	$(PYTEST) -q -n 2 --dist worksteal tests/e2e/upgrades $(ARGS)

.PHONY: mutants
mutants: $(TEST_TOOLS) ## the slow tests of the simulators, which must catch every deliberate bug
	$(PYTEST) -q -n 2 --dist worksteal --timeout 1800 -m slow $(NOT_E2E)
	$(PY) -m tests.accept log_seeds -- --only mutants

.PHONY: accept
accept: $(TEST_TOOLS) ## measure what is promised; TOPIC="a b" picks some, ARGS are passed on
	$(PY) -m tests.accept $(TOPIC) $(if $(ARGS),-- $(ARGS))

.PHONY: accept-short
accept-short: $(TEST_TOOLS) ## the short form of every acceptance script, with one line for each; TOPIC="a b" picks some
	$(PY) -m tests.accept --short $(TOPIC) $(ARGS)

.PHONY: model
model: $(VENV)/.venv-made ## check the model of the replication log with Spin, which is installed when root; ARGS picks some
	.ci/servers spin gcc
	$(PY) -m tests.models.replication $(ARGS)

.PHONY: check
check: build $(VENV)/.test-installed $(VENV)/.lint-installed ## linters, types, stubs against compiled modules, tree rules
	$(PY) -m ruff check .
	$(PY) -m mypy
	PATH="$(CURDIR)/$(BIN):$$PATH" cython-lint dynomite_mp
ifneq ($(COMPILED),)
	$(PY) -m mypy.stubtest --concise --ignore-disjoint-bases --allowlist .ci/stubtest-allow \
		--ignore-unused-allowlist $(COMPILED)
endif
	$(PYTEST) -q tests/test_tidy.py tests/test_architecture.py

.PHONY: bench
bench: $(TEST_TOOLS) ## speed and CPU per request, beside the datastore itself; ARGS are passed on
	$(PY) -m tests.bench $(ARGS)

.PHONY: asan
asan: $(TEST_TOOLS) ## unit, property and io tests with the address sanitizer; TESTS="..." picks others
	PYTHON=$(PY) JOBS=$(JOBS) .ci/asan $(TESTS) tests/e2e/node/test_io.py

.PHONY: fuzz
fuzz: build $(VENV)/.test-installed ## random input to the parsers, and to peer connections, for SECONDS (1800) each
	$(PY) -m tests.fuzz.fuzz_proto --seconds $(SECONDS) $(ARGS)
	$(PY) -m tests.fuzz.fuzz_memcache --seconds $(SECONDS) $(ARGS)
	$(PY) -m tests.fuzz.fuzz_peers --seconds $(SECONDS) $(ARGS)

# ---- the rest --------------------------------------------------------------------------------------------------------

.PHONY: tables
tables: build ## write the tables of settings, metrics, errors and commands into docs/
	$(PY) -m docs.reference_tables

.PHONY: docs
docs: build $(VENV)/.docs-installed ## HTML of docs/ in docs/_build/html
	$(PY) -m sphinx -E -q -W --keep-going -b html docs docs/_build/html

.PHONY: clean
clean: ## remove everything that was built, the virtual environment too
	rm -rf $(VENV) build dist docs/_build .mypy_cache .ruff_cache .pytest_cache .hypothesis *.egg-info
	find dynomite_mp tests -name '*.so' -delete
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
