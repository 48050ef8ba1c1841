# Every target works in a fresh clone with Python 3.11 or newer. It first creates the virtual environment .venv, and
# creates it again if pyproject.toml has changed or the checkout has moved.

PYTHON ?=
VENV := .venv
RUN := $(VENV)/bin/python
READY := $(VENV)/.ready

# .ready contains the path of the checkout. An editable install contains this absolute path, so a moved or copied checkout
# needs a new environment. So does one without a working interpreter, which cannot read the file.
ifneq ($(shell $(RUN) -c 'print(open("$(READY)").read())' 2>/dev/null),$(CURDIR))
.PHONY: $(READY)
endif

.PHONY: help demo torture test compatibility lint format bench bench-snapshots compare coverage clean

help:
	@echo 'make demo             run the example cluster: three nodes, a live view, keys to kill and restart them'
	@echo 'make torture          cut the power of real file systems, kill nodes, fill disks, and look for lost writes (root)'
	@echo 'make test             run the tests on all cores'
	@echo 'make compatibility    compare the public interface with the releases, and run mixed clusters (needs git history)'
	@echo 'make lint             run ruff check, ruff format --check, mypy and pyright'
	@echo 'make format           sort imports and format the code'
	@echo 'make bench            measure writes per second, what forwarding and sessions cost, and reads'
	@echo 'make bench-snapshots  measure starting, catching up and installing snapshots, beside their goals'
	@echo 'make compare          measure writes beside the systems that benchmarks/peers/install.sh has installed'
	@echo 'make coverage         run the tests and report the branches that they do not reach'
	@echo 'make clean            remove .venv and all caches'
	@echo 'The first call creates the virtual environment .venv. PYTHON=/path/to/python chooses the interpreter.'

demo: $(READY)
	@$(RUN) examples/cluster.py

MINUTES ?= 10

torture: $(READY)
	@$(RUN) -m tests.torture --minutes $(MINUTES)

# Bytecode is kept, whatever the shell says: these start many processes, and each would compile the package again.
demo torture test compatibility coverage: export PYTHONDONTWRITEBYTECODE =

# tests/conftest.py chooses the number of workers. A free one takes the next file. The long ones come first.
test: $(READY)
	$(RUN) -m pytest -n auto --dist loadgroup --no-loadscope-reorder

compatibility: $(READY)
	$(RUN) -m tests.interface
	$(RUN) -m pytest tests/releases

# Run every tool, even if an earlier one fails.
lint: $(READY)
	@status=0; \
	for tool in 'ruff check' 'ruff format --check' 'mypy' 'pyright --pythonpath $(RUN)'; do \
	    echo "$$tool"; $(RUN) -m $$tool || status=1; \
	done; \
	exit $$status

format: $(READY)
	$(RUN) -m ruff check --select I --fix
	$(RUN) -m ruff format

bench: $(READY)
	@$(RUN) benchmarks/throughput.py --callers 1,64,1024 --seconds 2
	@$(RUN) benchmarks/throughput.py --forwarded --sessions --callers 64,1024 --seconds 10
	@$(RUN) benchmarks/reads.py --seconds 1

bench-snapshots: $(READY)
	@$(RUN) benchmarks/snapshots.py

compare: $(READY)
	@mkdir -p build
	@$(RUN) benchmarks/compare.py --plot build/compare.svg

coverage: $(READY)
	$(RUN) -m coverage run -m pytest
	$(RUN) -m coverage report

# Run each candidate to test it: the command of a version manager may exist and fail, and a distribution may leave out venv
# or ensurepip.
$(READY): pyproject.toml
	@for candidate in $(PYTHON) python3.13 python3.12 python3.11 python3; do \
	    if "$$candidate" -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; \
	    then found="$$candidate"; break; fi; \
	done; \
	if [ -z "$$found" ]; then \
	    echo 'No Python >= 3.11 with venv and ensurepip was found (tried: $(PYTHON) python3.13 python3.12' \
	        'python3.11 python3). Install one (on Debian also python3-venv), or name it: make PYTHON=...' >&2; \
	    exit 1; \
	fi; \
	echo "Creating $(VENV) with $$("$$found" --version): trio_raft, the example's live view, test and lint tools."; \
	echo 'This takes about a minute, once.'; \
	"$$found" -m venv --clear $(VENV)
	@$(RUN) -m pip install --quiet --disable-pip-version-check --editable '.[demo,test,dev]'
	@printf '%s' '$(CURDIR)' > $@

clean:
	rm -rf $(VENV) .mypy_cache .pytest_cache .ruff_cache .hypothesis .coverage .coverage.* build dist
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
