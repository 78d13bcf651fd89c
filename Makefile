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
# What these variables would change in a run does not show in its verdict.
PLAIN := env $(addprefix -u ,PYTEST_ADDOPTS PYTHONPATH HYPOTHESIS_PROFILE PROVE_PIPELINE BOTHENDS_TEST_LETTERS MAKEFLAGS)
RUNS := $(PLAIN) $(BIN)/python -m tests.runs
TYPED := src scripts/services scripts/versions scripts/serving $(wildcard tests/typing)
# What the demo's options can ask for.
DEMO_EXTRAS := postgresql,kafka,redis,rabbitmq,sqs,pubsub,servicebus,mqtt,web
PG ?= 15
MINUTES ?= 10
CASES := kills freezes overlap outage handlers failing-key provider drop delay half-close stop leader full-disk clock slot server \
	promote requests loops imports timers documents redis-flushed topic-deleted mosquitto-killed sagas-kafka sagas-sqs sagas-mqtt

.PHONY: help env demo marketplace test test-changed test-all areas costs planted prepared compiled versions newest models histories histories-features histories-postgresql lint format types imports budgets docs pictures check bench bench-peers prove soak services services-down release lock clean

help: ## list the tasks
	@grep -hE '^[a-z%-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{printf "  make %-15s %s\n", $$1, $$2}'

env: $(STAMP) ## make .venv from requirements.lock (instant when nothing changed)

$(STAMP): requirements.lock pyproject.toml
	@scripts/environment

demo: ## run a thousand orders under kills and audit them; installs only what that needs
	@home=$$(scripts/environment demo $(if $(ARGS),$(DEMO_EXTRAS)))
	"$$home/bin/bothends" demo $(ARGS)

marketplace: $(STAMP) ## play the example of six services [ARGS="--kill --database postgresql://... --broker kafka://..."]
	@$(BIN)/python -m examples.marketplace.play $(ARGS)

test: ## the gate: static checks, quick and essential tests, real kills; with ARGS="tests/core" or "-k name": those tests
ifeq ($(if $(ARGS),$(origin ARGS)),command line)
	@$(MAKE) -s env
	$(PYTEST) --lanes $(ARGS)
else
	@$(MAKE) prepared
	$(PLAIN) $(PYTEST) --lanes --gate
	$(PLAIN) $(PYTEST) --tier smoke
endif

test-changed: compiled ## the areas that your changes select in tests/runs/changes.toml [BASE=COMMIT; else the branch's upstream, or HEAD]
	@$(RUNS) changed $(if $(BASE),--base $(BASE)) $(if $(SEED),--seed $(SEED))

test-all: compiled ## every area, then other versions of servers and packages; goes on where it stopped [SEED=N]
	@$(RUNS) all $(if $(SEED),--seed $(SEED))

test-%: compiled ## every test of that area, test-engine say [SEED=N]
	@$(RUNS) area $* $(if $(SEED),--seed $(SEED))

areas: $(STAMP) ## list the areas and what they cost
	@$(RUNS) list

costs: compiled ## renew the record of each test's cost: measures new tests, or those of ARGS="tests/core"
	@$(RUNS) costs $(ARGS)

planted: compiled ## plant each known fault in a copy, and see its test turn red [ARGS=NAME]
	@$(BIN)/python -m tests.planted $(ARGS)

# The environment and the static checks, each of which takes one core. The other starts the servers, the slow ones first.
prepared:
	@trap wait EXIT
	scripts/services up kafka rabbitmq registry pubsub >/dev/null &
	$(MAKE) -s env
	scripts/services up >/dev/null &
	$(MAKE) compiled &
	$(MAKE) check

# Hundreds of the tests' processes read this bytecode, also where they may not write it.
compiled: $(STAMP)
	@$(BIN)/python -m compileall -q src examples bench

versions: $(STAMP) ## test with other versions of servers and packages (part of make test-all)
	@scripts/versions -- $(ARGS)

versions-%: $(STAMP) ## one leg of that: versions-rabbitmq, -valkey, -postgresql, -lowest or -newest
	@scripts/versions $* -- $(ARGS)

newest: versions-newest ## test with the newest versions of all dependencies what relies on their insides

models: $(STAMP) ## let hypothesis look for histories of several relays and workers, new ones each time (about 15 minutes)
	@$(SERVICES)
	HYPOTHESIS_PROFILE=long $(BIN)/pytest -q -n 2 --timeout=3600 tests/engine/models/test_models.py $(ARGS)

histories: $(STAMP) ## search all pairs and the telling triples of steps; longer histories: MINUTES=60 [SEED=N]
	PYTHONHASHSEED=0 $(BIN)/python -m tests.histories \
		$(if $(filter file,$(origin MINUTES)),triples,seeded --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))) $(ARGS)

histories-features: $(STAMP) ## switch features on in pairs, and check the promises of all; other histories: SEED=N
	PYTHONHASHSEED=0 $(BIN)/python -m tests.histories.features pairs --count 300 $(if $(SEED),--seed $(SEED)) $(ARGS)

histories-postgresql: $(STAMP) ## pair each step of PostgreSQL with each other step, on real servers (hours); some: ARGS="--among STEP..."
	PYTHONHASHSEED=0 $(BIN)/python -m tests.histories postgresql $(ARGS)

docs: ## build the site of README and docs in build/site; a broken link fails it
	@scripts/environment docs
	.venv-docs/bin/sphinx-build --quiet --fresh-env --fail-on-warning --keep-going -c docs . build/site
	echo "docs: open build/site/index.html"

pictures: $(STAMP) ## take the pictures of the dashboard from the demo, in Chromium
	@$(BIN)/python -m tests.docs.pictures $(ARGS)

check: lint types imports budgets ## style, types, imports and the areas' budgets, without tests

lint: $(STAMP) ## ruff's rules and its format
	@$(BIN)/ruff check .
	$(BIN)/ruff format --check --quiet . || { echo "run \`make format\`" >&2; exit 1; }

format: $(STAMP) ## let ruff format the code, and fix what it can
	@$(BIN)/ruff check --quiet --fix-only .
	$(BIN)/ruff format .

types: $(STAMP) ## mypy, strict
	@$(BIN)/mypy $(TYPED)

imports: $(STAMP) ## who may import whom
	@$(BIN)/lint-imports --no-logo

budgets: $(STAMP)
	@$(RUNS) check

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
