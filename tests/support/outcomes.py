"""The outcomes of jobs and runs, as the plain integers that commands hold in every release."""

UNUSED, CANCELLED, FAILED, LOST, DONE = range(5)
