# One command per task. `make` lists them; CONTRIBUTING.md says more.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

STAMP := .venv/.stamp
BIN := .venv/bin
# A service that cannot be started leaves its variable unset: tests/suite/services.py decides what that means.
SERVICES := eval "$$(scripts/services up)"
PYTEST = PYTHONHASHSEED=$(or $(SEED),0) $(BIN)/pytest -q --start-services --durations=15 $(if $(SEED),--seed $(SEED))
# Side by side, one process for each lane of tests/suite/tiers.py.
LANES = $(PYTEST) -n auto --dist loadgroup
TYPED := src scripts/services scripts/versions scripts/serving $(wildcard tests/typing)
# What the demo's options can ask for.
DEMO_EXTRAS := postgresql,kafka,redis,rabbitmq,sqs,pubsub,servicebus,mqtt,web
PG ?= 15
MINUTES ?= 10
CASES := kills freezes overlap outage handlers failing-key drop delay half-close stop leader full-disk clock slot server \
	promote requests loops imports documents redis-flushed topic-deleted mosquitto-killed

.PHONY: help env demo marketplace test test-all prepared versions newest models lint format types imports docs pictures check bench bench-peers prove soak services services-down release lock clean

help: ## list the tasks
	@grep -hE '^[a-z%-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{printf "  make %-14s %s\n", $$1, $$2}'

env: $(STAMP) ## make .venv from requirements.lock (instant when nothing changed)

$(STAMP): requirements.lock pyproject.toml
	@scripts/environment

demo: ## run a thousand orders under kills and audit them; installs only what that needs
	@home=$$(scripts/environment demo $(if $(ARGS),$(DEMO_EXTRAS)))
	"$$home/bin/bothends" demo $(ARGS)

marketplace: $(STAMP) ## play the example of six services [ARGS="--kill --database postgresql://... --broker kafka://..."]
	@$(BIN)/python -m examples.marketplace.play $(ARGS)

test: $(STAMP) ## the static, logic, contract and smoke tiers; with ARGS="tests/core" or "-k name": those tests, of any tier
ifdef ARGS
	@$(LANES) $(ARGS)
else
	@$(MAKE) prepared
	$(LANES) --tier logic,contract
	$(PYTEST) --tier smoke
endif

test-all: SEED := $(or $(SEED),$(shell echo $$RANDOM))
test-all: $(STAMP) ## every tier in a fresh order with fresh inputs, then other versions of servers and packages [SEED=N]
	@echo "test-all: SEED=$(SEED)"
	$(MAKE) prepared
	failed=
	$(LANES) --tier logic,contract,long || failed+=" logic,contract,long"
	$(PYTEST) --tier smoke,alone || failed+=" smoke,alone"
	$(MAKE) versions || failed+=" versions"
	[[ -z "$$failed" ]] || { echo "test-all: FAILED:$$failed (SEED=$(SEED))" >&2; exit 1; }
	echo "test-all: passed (SEED=$(SEED))"

# The static tier. Meanwhile the servers start, and the bytecode is written that hundreds of the tests' processes read.
prepared: $(STAMP)
	@scripts/services up >/dev/null &
	$(BIN)/python -m compileall -q src examples bench
	PYTHONDONTWRITEBYTECODE= $(BIN)/pytest --collect-only >/dev/null &
	trap wait EXIT
	$(MAKE) check

versions: $(STAMP) ## test with other versions of servers, Python and packages (part of make test-all)
	@scripts/versions -- $(ARGS)

versions-%: $(STAMP) ## one leg of that: versions-rabbitmq, -valkey, -postgresql, -python, -lowest or -newest
	@scripts/versions $* -- $(ARGS)

newest: versions-newest ## test with the newest versions of all dependencies what relies on their insides

models: $(STAMP) ## let hypothesis look for histories of several relays and workers, new ones each time (about 15 minutes)
	@$(SERVICES)
	HYPOTHESIS_PROFILE=long $(BIN)/pytest -q -n 2 --timeout=3600 tests/models/test_models.py $(ARGS)

docs: $(STAMP) ## build the site of README and docs in build/site; a broken link fails it
	@scripts/environment docs
	$(BIN)/sphinx-build --quiet --fresh-env --fail-on-warning --keep-going -c docs . build/site
	echo "docs: open build/site/index.html"

pictures: $(STAMP) ## take the pictures of the dashboard from the demo, in Chromium
	@$(BIN)/python -m tests.docs.pictures $(ARGS)

check: lint types imports ## style, types and imports, without tests

lint: $(STAMP) ## ruff's rules and its format
	@$(BIN)/ruff check .
	$(BIN)/ruff format --check --quiet . || { echo "run \`make format\`" >&2; exit 1; }

format: $(STAMP) ## let ruff format the code, and mend what it can
	@$(BIN)/ruff check --quiet --fix-only .
	$(BIN)/ruff format .

types: $(STAMP) ## mypy, strict
	@$(BIN)/mypy $(TYPED)

imports: $(STAMP) ## who may import whom
	@$(BIN)/lint-imports --no-logo

bench: $(STAMP) ## measure peers, limits and ours in one run; JSON and plots in bench/results
	@$(SERVICES)
	$(BIN)/python -m bench $(ARGS)

bench-%: $(STAMP) ## the bench of that name alone, bench-latency say (see docs/benchmarks.md) [ARGS="--quick"]
	@$(SERVICES)
	$(BIN)/python -m bench $* $(ARGS)

bench-peers: $(STAMP) ## ours beside its peers, which are fetched once into ~/.cache [ARGS="--only ours-poll,debezium"]
	@$(SERVICES)
	$(BIN)/python -m bench peers $(ARGS)

prove: $(STAMP) ## one process test, one JSON line: CASE=kills (without CASE: lists them) [PG=15|18] [SOURCE=message]
	@[[ " $(CASES) " == *" $(CASE) "* && -n "$(CASE)" ]] || { echo "make prove CASE=one of: $(CASES)" >&2; exit 2; }
	$(SERVICES)
	$(BIN)/python -m tests.acceptance.prove $(CASE) --pg $(PG) $(if $(SOURCE),--source $(SOURCE)) $(ARGS)

soak: $(STAMP) ## faults drawn from a seed under load, then the audit: MINUTES=10 [SEED=N] [PG=15|18] [OUTBOX_KEEP=1]
	@$(SERVICES)
	seconds=$$(awk 'BEGIN { print $(MINUTES) * 60 }')
	$(BIN)/python -m tests.acceptance.prove soak --pg $(PG) --seconds "$$seconds" $(if $(SEED),--seed $(SEED)) \
		$(if $(OUTBOX_KEEP),--outbox-keep) $(ARGS)

services: $(STAMP) ## start PostgreSQL 15 and 18, the brokers or their emulators, and a schema registry; print their URLs
	@scripts/services up

services-down: ## stop them
	@scripts/services down

release: $(STAMP) ## record the surface and the stored data of a new line in releases.toml
	@$(SERVICES)
	$(BIN)/python -m tests.releases

lock: ## resolve all dependencies anew into requirements.lock
	@scripts/lock

clean: ## remove what can be made again (not the services' data: scripts/services down --wipe)
	@rm -rf .venv .venv-* .env.* .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis build dist
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

.ONESHELL:
