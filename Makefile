# One command per task. `make` lists them; CONTRIBUTING.md says more.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.ONESHELL:
MAKEFLAGS += --no-print-directory

STAMP := .venv/.stamp
BIN := .venv/bin
SERVICES := eval "$$(scripts/services up)"
# More processes than cores, since many tests wait. They share the bytecode that pytest makes of the tests.
PYTEST := PYTHONHASHSEED=0 PYTHONDONTWRITEBYTECODE= $(BIN)/pytest -q -n 4 --dist worksteal
FOLDERS := $(sort $(foreach file,$(wildcard tests/*/test_*.py tests/*/*/test_*.py),tests/$(word 2,$(subst /, ,$(file)))))
# What the demo's options can ask for.
DEMO_EXTRAS := postgresql,kafka,redis,rabbitmq,sqs,pubsub,servicebus,mqtt,web
PG ?= 15
MINUTES ?= 10

.PHONY: help env demo marketplace test test-all check format docs bench prove soak models histories planted versions release lock clean

help: ## list the tasks
	@grep -hE '^[a-z%-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{printf "  make %-12s %s\n", $$1, $$2}'

env: $(STAMP) ## make .venv from requirements.lock (instant when nothing changed)

$(STAMP): requirements.lock pyproject.toml
	@scripts/environment

demo: ## run a thousand orders under kills and audit them; installs only what that needs
	@home=$$(scripts/environment demo $(if $(ARGS),$(DEMO_EXTRAS)))
	"$$home/bin/bothends" demo $(ARGS)

marketplace: $(STAMP) ## play the example of six services [ARGS="--kill --database postgresql://... --broker kafka://..."]
	@$(BIN)/python -m examples.marketplace.play $(ARGS)

# The environment and the static checks take one core. The other starts the servers, the slow ones first, and compiles the tests.
test: ## install what is needed, and run the static checks and the tests that are not slow
	@trap wait EXIT
	scripts/services up kafka rabbitmq registry pubsub >/dev/null &
	$(MAKE) -s env
	PYTHONDONTWRITEBYTECODE= $(BIN)/pytest --collect-only >/dev/null &
	$(MAKE) check
	wait
	$(PYTEST)

# pytest exits with 5 if it has left out all tests of a folder, and says why.
# After a demo with faults, the Pub/Sub emulator keeps thousands of threads. pytest starts it again unless its URL is set.
test-all: $(STAMP) ## run every test, one folder after another (hours) [FOLDERS="tests/core tests/cli"]
	@failed=
	for folder in $(FOLDERS); do
	    echo "$$folder"
	    $(PYTEST) -m "" "$$folder" || (($$? == 5)) || failed+=" $$folder"
	    [[ -n $${BOTHENDS_TEST_PUBSUB_URL-} ]] || scripts/services down pubsub
	done
	[[ -z $$failed ]] || { echo "FAILED:$$failed" >&2; exit 1; }

check: $(STAMP) ## ruff, mypy and the import rules, without tests
	@$(BIN)/ruff check .
	$(BIN)/ruff format --check --quiet . || { echo "run \`make format\`" >&2; exit 1; }
	$(BIN)/mypy src scripts/services scripts/versions scripts/serving
	$(BIN)/lint-imports --no-logo

format: $(STAMP) ## let ruff format the code, and fix what it can
	@$(BIN)/ruff check --quiet --fix-only .
	$(BIN)/ruff format .

docs: ## build the site of README and docs in build/site; a broken link fails it
	@scripts/environment docs
	.venv-docs/bin/sphinx-build --quiet --fresh-env --fail-on-warning --keep-going -c docs . build/site
	echo "docs: open build/site/index.html"

bench: $(STAMP) ## run every benchmark (one to two hours); JSON and plots in bench/results
	@$(SERVICES)
	$(BIN)/python -m bench $(ARGS)

bench-%: $(STAMP) ## run one benchmark, such as bench-latency (see docs/benchmarks.md) [ARGS="--quick"]
	@$(SERVICES)
	$(BIN)/python -m bench $* $(ARGS)

prove: $(STAMP) ## run one fault test with real processes: CASE=kills [PG=15|18] [SOURCE=message]
	@$(SERVICES)
	$(BIN)/python -m tests.acceptance.prove $(CASE) --pg $(PG) $(if $(SOURCE),--source $(SOURCE)) $(ARGS)

soak: $(STAMP) ## inject random faults under load, and audit the result: MINUTES=10 [SEED=N] [PG=15|18] [OUTBOX_KEEP=1]
	@$(SERVICES)
	seconds=$$(awk 'BEGIN { print $(MINUTES) * 60 }')
	$(BIN)/python -m tests.acceptance.prove soak --pg $(PG) --seconds "$$seconds" $(if $(SEED),--seed $(SEED)) \
		$(if $(OUTBOX_KEEP),--outbox-keep) $(ARGS)

models: $(STAMP) ## let Hypothesis search the models of several relays and workers (about 15 minutes)
	@HYPOTHESIS_PROFILE=long $(BIN)/pytest -q -n 2 -m "" --timeout=3600 tests/engine/models/test_models.py $(ARGS)

histories: $(STAMP) ## search all pairs and the telling triples of steps; longer histories: MINUTES=60 [SEED=N]
	PYTHONHASHSEED=0 $(BIN)/python -m tests.histories \
		$(if $(filter file,$(origin MINUTES)),triples,seeded --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))) $(ARGS)

planted: $(STAMP) ## plant each known fault in a copy, and see its test turn red [ARGS=NAME]
	@$(BIN)/python -m tests.planted $(ARGS)

versions: $(STAMP) ## test with other versions of servers and packages [ARGS="rabbitmq valkey postgresql lowest newest"]
	@scripts/versions $(ARGS)

release: $(STAMP) ## record the stored data of a new line in releases.toml
	@$(SERVICES)
	$(BIN)/python -m tests.releases

lock: ## resolve all dependencies anew into requirements.lock
	@scripts/lock

clean: ## remove what can be made again (not the services' data: scripts/services down --wipe)
	@rm -rf .venv .venv-* .env.* .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis build dist
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
